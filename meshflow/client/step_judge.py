"""What the receipt of a step says to a dry run, and the adoption of its outputs.

Outputs that are gone may be adopted as *stand-ins*. If a step turns out to need one, its maker is not adopted.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache, cached_property, partial
from typing import NamedTuple

from meshflow.attempts.attempt import TaskAttempt
from meshflow.attempts.receipts import candidate_of, receipt_of
from meshflow.attempts.reuse import Conditions, Miss, validate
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
from meshflow.tasks.step_receipt import DAMAGED, Result, StepReceipt
from meshflow.tasks.temporary_files import lasting_outputs
from meshflow.views.plan import Prospect
from meshflow.volumes import read_ahead
from meshflow.volumes.keys import RESERVED, covers, format_keys
from meshflow.volumes.patterns import Pattern
from meshflow.volumes.receipt import decode
from meshflow.volumes.storage import Access, MissingFile, Storage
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


class Judgement(NamedTuple):
    """What a run would do with a step."""

    prospect: Prospect
    why: str
    result: Result | None = None
    """None: it is not known."""
    absent: Sequence[str] = ()
    """The declared outputs that are not there, and need not be."""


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
        if self._fold.tasks.shapes[task].is_sleep:
            return Prospect.RUN, "it sleeps"
        if wait_name := self._fold.tasks.shapes[task].wait_name:
            return Prospect.RUN, f"it waits until a value for {wait_name!r} is sent"
        if bundle.is_cached(name):
            return Prospect.MAY_RUN, "only the cache of a mesh can have its result"
        return Prospect.RUN, "it does not have cache=True"

    def judge(self, attempt: TaskAttempt, step: Step, data: MultiTaskData, *, is_wanted: bool) -> Judgement:
        """`is_wanted`: `only` asks for the step.

        Raises: as `StepReceipt`.
        """
        has_receipts = attempt.bundle.receipt_parts(attempt.defined_as) is not None
        try:
            if attempt.unsent_scripts:
                _check_scripts(step, attempt.unsent_scripts, [*map(str, step.files(data, self.document).inputs)])
            if step.volume is None or not (has_receipts or self._mode.adopts):
                if step.volume is not None:
                    step.files(data, self.document)
                return Judgement(*self.without_receipt(attempt.job.attempt.task, attempt.bundle))
            receipt = receipt_of(attempt, data, Access.READ if self._mode.is_dry else Access.FULL)
        except MeshflowError:
            if is_wanted:
                raise
            return Judgement(Prospect.LEFT_OUT, "")
        if is_wanted and attempt.is_requested:
            judgement = Judgement(Prospect.RUN, _ASKED)
        elif has_receipts:
            judgement = self._by_receipt(attempt, receipt)
        else:
            judgement = Judgement(Prospect.RUN, "it does not have cache=True")
        if judgement.prospect is Prospect.RUN and self._mode.adopts and is_wanted:
            return self._adopt(attempt, step, data, receipt, judgement.why, writes=has_receipts)
        return judgement

    def _by_receipt(self, attempt: TaskAttempt, receipt: StepReceipt) -> Judgement:
        found = receipt.find()
        if found is None:
            return Judgement(Prospect.RUN, "it has no receipt")
        view = self._view._replace(stream=stream_named(random_streams.identity()), is_traced=attempt.is_traced)
        versions = None if profile_of(attempt.job.profile).environment else self._versions
        candidate = candidate_of(receipt, found, view)
        try:
            verdict = validate(candidate, Conditions(view, versions, self._mode.remake))
        except Exception:  # A run would ignore it too.
            return Judgement(Prospect.RUN, DAMAGED)
        if isinstance(verdict, Miss):
            return Judgement(Prospect.RUN, verdict.text)

        self.other_versions += verdict.other_versions
        if found.result is None:
            return Judgement(Prospect.MAY_RUN, "only the cache of a mesh can have the value that it returns")
        if not found.absent:
            self._intact.add(self._fold.mapped_of(attempt.job.attempt.task))
        replaced = format_keys([each.key for each in found.replaced], 3)
        why = f"an earlier version is put back: {replaced}" if replaced else ""
        return Judgement(Prospect.KEPT, why, found.result, found.absent)

    def _adopt(
        self, attempt: TaskAttempt, step: Step, data: MultiTaskData, receipt: StepReceipt, reason: str, *, writes: bool
    ) -> Judgement:
        number = attempt.job.attempt.task
        values = adoption.assumed_values(step)
        if attempt.is_traced:
            return Judgement(Prospect.RUN, "it cannot be adopted, because it must be traced")
        if values is None or not receipt.has_named_outputs:
            why = "its outputs have no names" if values is not None else "its result is more than its files"
            return Judgement(Prospect.RUN, f"it cannot be adopted, because {why}")
        outputs, missing, remark = receipt.existing_outputs()
        is_unmarked = not {*missing} <= receipt.temporary
        is_intermediate = (
            not any(outputs.values()) and receipt.is_called and self._fold.mapped_of(number) in self._inner_steps
        )
        if missing and (not writes or (is_unmarked and not is_intermediate)):
            return Judgement(Prospect.RUN, f"missing: {format_keys(missing, 3)}")
        result = Result(values, None, outputs | {name: receipt.stand_in(name) for name in missing})
        if not writes:
            return Judgement(Prospect.RUN, reason, result=result)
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
        return Judgement(Prospect.ADOPTED, "; ".join(remarks), result=result, absent=missing)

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
        patterns = [*map(Pattern, lasting_outputs(step))]
        if step.volume is None or not patterns:
            return []
        if step.volume.url not in self._gone:
            with suppress(MeshflowError):  # The run will report it.
                self._gone[step.volume.url] = _gone_outputs(step.volume)
        return [key for key in self._gone.get(step.volume.url, ()) if any(each.covers(key) for each in patterns)]

    def _key_state(self, key: Dependency) -> str:
        return get_dependency(key.name, self._store.perform([GetField(RUN, "data", key.name)])[0]).state


def _check_scripts(step: Step, scripts: Sequence[str], inputs: Sequence[str]) -> None:
    """Raises MissingFile if the command starts a script that its working folder cannot have."""
    for key in scripts:
        is_declared = any(covers(name, key) for name in inputs)
        if not is_declared and (step.volume is None or not Storage(step.volume, Access.READ).exists(key)):
            raise MissingFile(f"task {step.name!r} starts the script {key!r}, which the project does not have")


def _gone_outputs(volume: Volume) -> list[str]:
    storage = Storage(volume, Access.READ)

    def outputs_in(name: str) -> Iterable[str]:
        with read_ahead.repeatable():
            receipt = decode(storage.read_note(f"receipts/{name}"))
        return [*receipt.outputs] if receipt else []

    def exists(key: str) -> bool:
        with read_ahead.repeatable():
            return storage.exists(key)

    names = storage.names_in(f"{RESERVED}/receipts/")
    keys = [*{key for outputs in read_ahead.each(outputs_in, names) for key in outputs}]
    return [key for key, is_there in zip(keys, read_ahead.each(exists, keys), strict=True) if not is_there]
