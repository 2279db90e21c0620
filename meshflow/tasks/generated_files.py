"""The files that a workflow writes. Such a file is data even if it is a script, because the version that exists at the
submission is left from an earlier run."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePath
from types import FunctionType
from typing import TYPE_CHECKING

from meshflow.dependencies.scripts import SUFFIXES, UNKNOWN
from meshflow.interpreter import byte_code
from meshflow.models.task import BaseTask
from meshflow.volumes.keys import ALL
from meshflow.volumes.patterns import Pattern, escape

if TYPE_CHECKING:
    from meshflow.tasks.step import Step

_WRITING = frozenset(("write", "writelines", "write_text", "write_bytes", "copy", "copy2", "copyfile", "w", "wb"))
"""A function with one of these names or texts may write files."""


class GeneratedFiles:
    """What the declarations, the commands and the functions of a workflow show."""

    def __init__(
        self, tasks: Sequence[BaseTask], steps: Sequence["Step"], arguments: Mapping[str, object], redirected: set[str]
    ) -> None:
        """`redirected` are the files of the project that commands write without declaring them."""
        self._arguments = arguments
        texts = {(escape(key).replace(UNKNOWN, "*"), False) for key in redirected}
        for step in steps:
            values = step._known_values(arguments)
            texts |= {(text, _is_notebook(step)) for name in step._saved_names for text in name.patterns(values)}
        patterns = [(Pattern(text), by_notebook) for text, by_notebook in texts]
        # A name that consists of placeholders, such as `$sample/`, would match every script.
        self._patterns = [each for each in patterns if "".join(each[0].literals).strip("./_-")]
        self._has_vague_names = len(self._patterns) < len(patterns)
        self._with_unnamed = [step for step in steps if any(name.text == ALL for name in step._outputs)]
        self._endings = tuple({name for task in tasks if not task.has_files for name in _written_scripts(task)})
        self._known: dict[tuple[str, bool], bool] = {}

    def names(self, key: str) -> bool:
        """Whether an output or a redirection has exactly this name."""
        return any(not pattern.wildcards and pattern.literals[0] == key for pattern, _ in self._patterns)

    def includes(self, key: str, reader: "Step", *, is_named: bool) -> bool:
        """Whether the workflow may write a script that a step uses. `is_named`: a command spells out its name."""
        has_unnamed = any(step is not reader for step in self._with_unnamed)
        if has_unnamed or (self._has_vague_names and not is_named):
            values = reader._known_values(self._arguments)
            inputs = [Pattern(text) for name in reader._inputs for text in name.patterns(values)]
            for each in inputs if has_unnamed else [each for each in inputs if each.wildcards]:
                if each.covers(key) or not (is_named or any(each.literals)):
                    return True
        is_notebook = _is_notebook(reader)  # The output `$sample.ipynb` would match the notebook itself.
        if (key, is_notebook) not in self._known:
            patterns = (each for each, by_notebook in self._patterns if not (is_notebook and by_notebook))
            self._known[key, is_notebook] = key.endswith(self._endings) or any(each.covers(key) for each in patterns)
        return self._known[key, is_notebook]


def _is_notebook(step: "Step") -> bool:
    return "notebook" in step.KINDS


def _written_scripts(task: BaseTask) -> Iterator[str]:
    """The file names of the scripts that the function of a task mentions, if that function writes files."""
    attributes = vars(task)
    for function in [each for each in attributes.values() if isinstance(each, FunctionType)]:
        codes = [*byte_code.nested(function.__code__)]
        names = [name for code in codes for name in code.co_names]
        texts = [each for code in codes for each in code.co_consts if isinstance(each, str)]
        if not _WRITING.isdisjoint([*names, *texts]):
            given = [*attributes.get("_arguments", ()), *attributes.get("_keywords", {}).values()]
            for value in (*texts, *map(function.__globals__.get, names), *given):
                if isinstance(value, str | PurePath) and str(value).endswith(SUFFIXES) and " " not in str(value):
                    yield PurePath(value).name
