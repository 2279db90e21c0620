"""The temporary files of a dag run: which step makes each, and which of them are not on their volume.

A step whose receipt holds is kept without its temporary outputs. If a later step must run and lacks one, its maker runs
again, and then its remover. If it has made other files than before, all that has come from the old ones is outdated.
"""

from meshflow.protocol.records import Temporary


class Temporaries:
    """Tasks are identified as in `DagRun`, and files by their declared names."""

    def __init__(self) -> None:
        self.makers: dict[str, int] = {}
        self.absent: dict[str, int] = {}
        """Those files that the kept results of their makers lack."""
        self.remade: dict[int, int] = {}
        """The makers that must really run, or have, each with the number of attempts that its remover had before."""
        self.changed: dict[int, None] = {}
        """Those of them that have made other files, until their consequences are in the log."""
        self._made: dict[int, Temporary] = {}
        self._absent_counts: dict[int, int] = {}
        """The number of absent files of each maker, and of each map of makers."""

    @property
    def may_lack(self) -> bool:
        """Whether a step that runs may miss one of the files."""
        return bool(self.absent or self.remade)

    def lacks_outputs(self, task: int) -> bool:
        """Whether a task, or one of its instances, is kept without some of its outputs."""
        return bool(self._absent_counts.get(task))

    def has_files(self, task: int) -> bool:
        """Whether a task has completed with temporary outputs that were all there."""
        made = self._made.get(task)
        return made is not None and bool(made.names) and not made.absent

    def note_end(self, task: int, mapped: int, made: Temporary) -> None:
        """A maker has completed. `mapped` is its mapped task, or the task itself."""
        change = len(made.absent) - self._absent_counts.get(task, 0)
        self._absent_counts[mapped] = self._absent_counts.get(mapped, 0) + change
        self._absent_counts[task] = len(made.absent)
        earlier, self._made[task] = self._made.get(task), made
        for name in () if earlier is None else earlier.absent:
            self.absent.pop(name, None)
        self.makers.update(dict.fromkeys(made.names, task))
        self.absent.update(dict.fromkeys(made.absent, task))
        if task in self.remade and earlier is not None and earlier.digest != made.digest:
            self.changed[task] = None
