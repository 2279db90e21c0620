"""What the receipt of a step says to a dry run, and the adoption of its outputs.

Outputs that are gone may be adopted as *stand-ins*. If a step turns out to need one, its maker is not adopted.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property, partial
from typing import NamedTuple

from meshflow.core.run.dagrun import DagRun
from meshflow.dependencies.check import own_view, stream_named
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError
from meshflow.ids import RunId
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.bundles import Bundle
from meshflow.packing.submission import Submission
from meshflow.pickling import random_streams
from meshflow.protocol.dependencies import Dependency, get_dependency
from meshflow.protocol.profile import profile_of
from meshflow.protocol.requests import GetField
from meshflow.store.memory import MemoryStore
from meshflow.tasks import adoption
from meshflow.tasks.step import Step
from meshflow.tasks.step_receipt import Result, StepReceipt, Verdict
from meshflow.views.plan import Prospect
from meshflow.volumes.keys import RESERVED, format_keys
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.receipt import decode
from meshflow.volumes.storage import Access, Storage
from meshflow.volumes.volume import Volume

RUN = RunId("0" * 24)
"""The id of the run that is only planned."""

Finding = tuple[Prospect, str]

_ASKED = "--again asks for it"


class Mode(NamedTuple):
    """The options of `plan`."""

    adopts: bool = False
    is_dry: bool = True
    remake: bool = False


class StepJudge:
    """For the tasks of one dag run, by their numbers."""

    def __init__(self, submission: Submission, fold: DagRun, store: MemoryStore, mode: Mode) -> None:
        self._submission, self._fold, self._store, self._mode = submission, fold, store, mode
        self.document = DataStoreDocument(lambda request: store.perform([request])[0], RUN)
        self.other_versions: list[str] = []
        """What the kept results were made with, if other versions would run now."""
        self.adoptions: dict[int, Callable[[], None]] = {}
        """What writes the receipts that depend on stand-ins."""
        self._directives = fold.spec.directives
        self._versions = Versions()
        self._code = CodeVersion.from_snapshot(submission.snapshot, submission.origin)
        view = own_view(self._code)
        self._view = view._replace(files=cache(view.files), document=self._key_state)
        self._sources: dict[str, set[str]] = {}
        """For each stand-in: the files from which it would be made."""
        self._unmarked: dict[int, str] = {}
        """The tasks with a stand-in for an output that is not temporary."""
        self._intact: set[int] = set()
        """The steps of which a task has all its outputs."""
        self._gone: dict[str, list[str]] = {}
        """The missing outputs of all receipts, by the URL of their volume."""

    def without_receipt(self, task: int, bundle: Bundle) -> Finding:
        """The finding for a task that has none."""
        name = self._fold.tasks.names[self._fold.mapped_of(task)]
        if name in self._directives.again:
            return Prospect.RUN, _ASKED
        if wait_name := self._fold.tasks.shapes[task].wait_name:
            return Prospect.RUN, f"it waits until a value for {wait_name!r} is sent"
        if bundle.is_cached(name):
            return Prospect.MAY_RUN, "only the cache of a mesh can have its result"
        return Prospect.RUN, "it does not have cache=True"

    def judge(
        self, number: int, step: Step, data: MultiTaskData, bundle: Bundle, *, is_wanted: bool
    ) -> tuple[Finding, Verdict]:
        """`is_wanted`: `only` asks for the step.

        Raises: as `StepReceipt`.
        """
        mode = self._mode
        name = self._fold.tasks.names[self._fold.mapped_of(number)]
        parts = bundle.receipt_parts(name)
        try:
            if step.volume is None or (parts is None and not mode.adopts):
                if step.volume is not None:
                    step.files(data, self.document)
                return self.without_receipt(number, bundle), Verdict()
            access = Access.READ if mode.is_dry else Access.FULL
            receipt = StepReceipt(step, parts or {}, data, self.document, bundle.script_folder, access)
        except MeshflowError:
            if is_wanted:
                raise
            return (Prospect.LEFT_OUT, ""), Verdict()
        stream = stream_named(random_streams.identity())
        view = self._view._replace(stream=stream, is_traced=step.is_traced(self._directives))
        verdict = Verdict("it does not have cache=True") if parts is None else receipt.check(view)
        verdict = (
            Verdict(_ASKED) if is_wanted and name in self._directives.again else self._with_versions(number, verdict)
        )
        if verdict.receipt is None and mode.adopts and is_wanted:
            return self._adopt(number, step, data, receipt, verdict.reason, writes=parts is not None)
        if verdict.receipt is None:
            return (Prospect.RUN, verdict.reason), verdict
        if verdict.result is None:
            return (Prospect.MAY_RUN, "only the cache of a mesh can have the value that it returns"), verdict
        if not verdict.absent:
            self._intact.add(self._fold.mapped_of(number))
        replaced = format_keys([each.key for each in verdict.replaced], 3)
        return (Prospect.KEPT, replaced and f"an earlier version is put back: {replaced}"), verdict

    def _with_versions(self, number: int, verdict: Verdict) -> Verdict:
        profile = profile_of(self._fold.spec.profile_for(self._fold.tasks.shapes[number].payload))
        versions = () if verdict.receipt is None or profile.environment else verdict.receipt.versions
        others = [*self._versions.differences(versions).values()]
        if others and self._mode.remake:
            return Verdict(f"it was made with {' and '.join(others)}")
        self.other_versions += others
        return verdict

    def _adopt(
        self, number: int, step: Step, data: MultiTaskData, receipt: StepReceipt, reason: str, *, writes: bool
    ) -> tuple[Finding, Verdict]:
        values = adoption.assumed_values(step)
        if step.is_traced(self._directives):
            return (Prospect.RUN, "it cannot be adopted, because it must be traced"), Verdict()
        if values is None or not receipt.has_named_outputs:
            why = "its outputs have no names" if values is not None else "its result is more than its files"
            return (Prospect.RUN, f"it cannot be adopted, because {why}"), Verdict()
        outputs, missing, remark = receipt.existing_outputs()
        is_unmarked = not {*missing} <= {*step._temporary_names}
        is_intermediate = (
            not any(outputs.values()) and step._bound and self._fold.mapped_of(number) in self._inner_steps
        )
        if missing and (not writes or (is_unmarked and not is_intermediate)):
            return (Prospect.RUN, f"missing: {format_keys(missing, 3)}"), Verdict()
        result = Result(values, None, outputs | {name: receipt.stand_in(name) for name in missing})
        if not writes:
            return (Prospect.RUN, reason), Verdict(result=result)
        sources = {each for key in receipt.inputs for each in self._sources.get(key, (key,))}
        self._sources.update({result.outputs[name][0].key: sources for name in missing})
        if is_unmarked:
            self._unmarked[number] = missing[0]
        elif not missing:
            self._intact.add(self._fold.mapped_of(number))
        self.adoptions[number] = partial(self._save, step, data, receipt, result)
        if not (missing or self._fold.temporaries.absent):
            self.adoptions.pop(number)()
        doubt = reason if receipt.latest is not None else receipt.age_warning(outputs, sources)
        gone = f"without {format_keys(missing, 3)}, which is made if a later step needs it" if missing else ""
        remarks = filter(None, (doubt and f"although {doubt}", remark, gone))
        return (Prospect.ADOPTED, "; ".join(remarks)), Verdict(result=result, absent=missing)

    def _save(self, step: Step, data: MultiTaskData, receipt: StepReceipt, result: Result) -> None:
        if not self._mode.is_dry:
            script = "" if self._submission.origin is None else self._submission.origin.file
            modules = [name for name in self._code.paths if name.endswith(".py") and name != script]
            used = adoption.assumed_dependencies(step, data, self.document, self._code, modules)
            receipt.save(result, used + adoption.linked_dependencies(receipt.storage, receipt.inputs), "adopted")

    @cached_property
    def _inner_steps(self) -> set[int]:
        """Those whose rows go only to steps with inputs, directly or through groups and joins."""
        tasks, users = self._fold.spec.tasks, dict[int, list[int]]()
        for edge in self._fold.spec.edges:
            users.setdefault(edge.parent, []).extend(() if tasks[edge.child].is_remover else [edge.child])

        def is_inner(task: int) -> bool:
            own = users.get(task, ())
            return bool(own) and all(tasks[each].files or (tasks[each].is_builtin and is_inner(each)) for each in own)

        return {*filter(is_inner, users)}

    def unmade(self) -> dict[int, str]:
        """The tasks whose stand-ins are no intermediates, because other rows of their steps have their outputs."""
        return {task: name for task, name in self._unmarked.items() if self._fold.mapped_of(task) in self._intact}

    def gone_outputs(self, step: Step) -> list[str]:
        """For a step whose rows are not known: the missing files with receipts that fit its outputs."""
        patterns = [Pattern(name.text) for name in step._outputs if name.text not in step._temporary]
        if step.volume is None or not patterns:
            return []
        if step.volume.url not in self._gone:
            with suppress(MeshflowError):  # The run will report it.
                self._gone[step.volume.url] = _gone_outputs(step.volume)
        return [key for key in self._gone.get(step.volume.url, ()) if any(each.covers(key) for each in patterns)]

    def _key_state(self, key: Dependency) -> str:
        return get_dependency(key.name, self._store.perform([GetField(RUN, "data", key.name)])[0]).state


def _gone_outputs(volume: Volume) -> list[str]:
    storage = Storage(volume, Access.READ)
    receipts = (decode(storage.read_note(f"receipts/{name}")) for name in storage.names_in(f"{RESERVED}/receipts/"))
    return [key for key in {key for each in receipts if each for key in each.outputs} if not storage.exists(key)]
