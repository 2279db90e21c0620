"""Finds and writes the receipt of a step with files. `attempts/reuse.py` decides whether it holds.

The latest receipt for some outputs is found by their names, so it can tell what has changed. The one that it replaces
stays under its key, as the replaced files stay under their checksums.

Invariants:
1. A receipt is written after all outputs are on the volume, and holds only while they have its checksums.
2. Paths below the folders of the volume and of the script count from these folders, so a project can be moved.
3. A receipt that cannot be read or understood does not exist.
4. The file of a receipt has the whole context of its script, as earlier versions need it. Only what reaches the step is
   compared, and is in its key.
"""

import hashlib
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import lru_cache
from pathlib import PurePath
from typing import Any, NamedTuple

from meshflow.dependencies.check import View
from meshflow.dependencies.states import file_state, status_of
from meshflow.fingerprints.digest import digest_of
from meshflow.fingerprints.reach import reaching
from meshflow.ids import short_digest
from meshflow.models import task_notes
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData
from meshflow.pickling import random_streams
from meshflow.protocol.dependencies import ABSENT, Dependency, Kind
from meshflow.protocol.outcomes import Topic
from meshflow.tasks.step import Step, value_label
from meshflow.volumes import read_ahead, run_folders
from meshflow.volumes.checksums import FileState
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.file_types import type_of_name
from meshflow.volumes.keys import ALL, covering, format_keys, is_tree, without_caches
from meshflow.volumes.plain_results import from_plain, to_plain
from meshflow.volumes.receipt import KINDS, File, Receipt, decode, encode
from meshflow.volumes.staging import Staging
from meshflow.volumes.storage import Access, VolumeFailed

Outputs = dict[str, tuple[FileRef, ...]]
"""Files by their declared names."""

_SCALARS = (str, int, float, bool, type(None))
_DIGITS = 24
_SIZE_AND_TIME = "0 0"
"""A state in this form asks a server for the same form."""
_UNSEEN = "0" * 32
"""The beginning of the checksum of an output that was gone when its step was adopted."""
DAMAGED = "its receipt is damaged"

_UNNEEDED = (Kind.INPUT, Kind.INPUTS, Kind.SAVED)
"""A receipt has these as its files."""
_LASTING = (Topic.DROPPED, Topic.CHANGED_INPUTS, Topic.REMOVED_INPUTS, Topic.OLD_SCRATCH, Topic.UNDECLARED_USE)
"""The notes that a kept step repeats, because their causes outlast the run."""


class Result(NamedTuple):
    """What a step has made."""

    values: Mapping[Any, object]
    limit: tuple[str, ...] | None
    outputs: Outputs


class FoundReceipt(NamedTuple):
    """A receipt, and what the volume has of its outputs."""

    receipt: Receipt
    result: Result | None = None
    """None: only the cache of a mesh can have it."""
    replaced: Sequence[FileRef] = ()
    """The outputs that must be put back."""
    absent: Sequence[str] = ()
    """The declared names of those that are not there, and need not be."""
    damage: str = ""
    """What is gone, for people."""


class StepReceipt:
    """The receipt of one step with certain data."""

    def __init__(
        self,
        step: Step,
        parts: Mapping[str, str],
        data: MultiTaskData,
        store: DataStoreDocument,
        script_folder: str,
        access: Access = Access.FULL,
    ) -> None:
        """`parts` are the digests of `Step.receipt_parts`.

        Raises: as `Step.cache_inputs`.
        """
        assert step.volume is not None
        files = step.files(data, store)
        scripts = self._scripts = step._scripts and step._submitted_scripts()
        staging = Staging(step.name, step.volume, data, access=access, leftovers=step._leftovers(data), scripts=scripts)
        staging.find_implicit = step._implicit_search(files, data, store)
        self.storage, self._volume, self._outputs = staging.storage, step.volume, files.outputs
        if step._bound is not None and access is Access.FULL and self.storage.home_folder is not None:
            step._bound.storage = self.storage
        self._log, self._optional = files.log, step._optional_keys(files)
        self.temporary = {*step._temporary_names}
        self.is_called = step._bound is not None
        """Whether a workflow function has called the step."""
        self._owned = step._owned_trees(files)
        self._scratch = tuple(step._scratch)
        self._stays_in_folder = not step._has_callbacks
        self.has_named_outputs = bool(self._outputs) and ALL not in self._outputs
        named = self._outputs if self.has_named_outputs else (step.name.partition("[")[0], [*map(str, files.inputs)])
        self._name = short_digest(ascii(named).encode())
        places = self._places = (self.storage.home_folder or "", script_folder)
        self._stored = self._read(self._name)
        self._values = step.receipt_values(data, store)
        own = {name: _digest(value, places) for name, value in self._values.items()}
        own["the list of its outputs"] = short_digest(ascii(self._outputs).encode())[:_DIGITS]
        if any(not each.seed for each in random_streams.code_streams):  # Replicates differ.
            own["its stream of random numbers"] = random_streams.identity()
        with self._shared_lookups({}):
            inputs = staging.input_files(files.inputs, {} if self._stored is None else self._stored.inputs)
        self._withheld = staging.withheld
        self._doubtful = staging.doubtful
        self._declared_scripts = staging.declared_scripts
        self._named_scripts = step._named_scripts
        self._reach = step._command_reach()
        self._whole = Receipt({**parts, **own}, inputs, places=places)
        self.now = self._narrowed(self._whole)
        """The key of the step."""
        self.latest = self._stored and self._narrowed(self._stored)
        """The last receipt for its outputs; None: there is none."""

    @property
    def keys(self) -> tuple[str, str]:
        """A digest of the command, the values and the inputs; and the one that earlier versions have made."""
        if self._stored is None or self.latest is None:
            return self.now.key, self._whole.key
        if self._is_latest(self.now):
            return self.now.key, self._stored.key
        caches = {key: file for key, file in self._stored.inputs.items() if key not in self.latest.inputs}
        return self.now.key, self._whole._replace(inputs={**caches, **self.now.inputs}).key

    @property
    def inputs(self) -> Iterable[str]:
        """The keys of its input files."""
        return self.now.inputs

    @property
    def is_new(self) -> bool:
        """Whether its outputs have no receipt. Then none was replaced either."""
        return self.latest is None and self.has_named_outputs

    def find(self) -> FoundReceipt | None:
        """The receipt for its key, or else the latest one, which tells what has changed.

        Raises:
            WorkflowError: an output cannot be looked at.
        """
        if self.is_new:
            return None
        if self.latest is not None and not self.latest.difference(self.now):
            return self._with_outputs(self.latest, is_replaced=False)
        receipt = self._read_by_key()
        found = None if receipt is None else self._with_outputs(receipt, is_replaced=True)
        if found is not None and not found.damage:
            return found
        return None if self.latest is None else FoundReceipt(self.latest, damage="its outputs are of another key")

    def _shared_lookups(self, outputs: Mapping[str, File]) -> AbstractContextManager[None]:
        """For a block that only reads, and looks at these outputs."""
        if not self.storage.is_served:
            return nullcontext()
        return read_ahead.together(lambda: self.storage.expect_outputs({k: each.state for k, each in outputs.items()}))

    def _with_outputs(self, receipt: Receipt, *, is_replaced: bool) -> FoundReceipt:
        with self._shared_lookups(receipt.outputs):
            return self._check_outputs(receipt, is_replaced=is_replaced)

    def _check_outputs(self, receipt: Receipt, *, is_replaced: bool) -> FoundReceipt:
        outputs, replaced, absent = {}, [], dict[str, None]()
        for key, file in receipt.outputs.items():
            state = self.storage.state(key, file.state)
            if state is file.state:
                outputs[key] = file
            elif state is not None and state.sha256 == file.state.sha256:
                outputs[key] = file._replace(state=state)
            elif state is None and (names := self._dispensable(key, file)):
                outputs[key] = file
                absent.update(dict.fromkeys(names))
            elif (is_replaced or state is not None) and self.storage.has_version(file.state.sha256):
                outputs[key] = file
                replaced.append(self._ref(key, file))
            else:
                return FoundReceipt(receipt, damage=f"its output {key} {'is gone' if state is None else 'has changed'}")
        log = receipt.log
        if self._log is not None and self._log in log:
            state = self.storage.state(self._log, (file := log[self._log]).state)
            is_same = state is not None and state.sha256 == file.state.sha256
            if not is_same and (is_replaced or state is not None) and self.storage.has_version(file.state.sha256):
                replaced.append(self._ref(self._log, file))
            elif state is not None:
                log = {self._log: file._replace(state=state)}
        receipt = receipt._replace(inputs=self.now.inputs, outputs=outputs, log=log)
        try:
            return FoundReceipt(receipt, self._result(receipt), replaced, [*absent])
        except Exception:  # Invariant 3.
            return FoundReceipt(receipt, damage=DAMAGED)

    def to_check(self, receipt: Receipt, view: View) -> tuple[list[Dependency], View]:
        """What a receipt depends on besides its key, and how to look at it."""
        used = [*self._moved(receipt)]
        used += self._new_scripts(used)
        if run_folders.active and self.storage.is_served:
            view = run_folders.active.view(view, self.storage.home_folder, used)
        if self._scripts:
            used, view = self._scripts.as_submitted(used, view)
        return [*used, *receipt.versions], view

    def _new_scripts(self, used: Sequence[Dependency]) -> list[Dependency]:
        """An optional script or module that the attempt has not used did not exist yet."""
        if not self._scripts or not self._named_scripts:
            return []
        known = {self._scripts.in_snapshot(each).name for each in (*used, *self._declared_scripts)}
        names = [f"{self._scripts.root}/{key}" for key in self._named_scripts if key not in self.now.inputs]
        return [Dependency(Kind.READ, name, ABSENT) for name in names if name not in known]

    def lasting_notes(self, receipt: Receipt) -> Sequence[tuple[Topic, str]]:
        """Those of the attempt with this receipt, unless the user has answered them with `scratch`."""
        return receipt.notes if receipt.scratch == self._scratch else ()

    def not_supplied(self, receipt: Receipt) -> set[str]:
        """The files of the project that the step asks for, and that the attempt with this receipt did not get. Also
        the newer files that it may test for."""
        missed = {*self._withheld, *self._newer_than(receipt, self._doubtful)}
        if not missed:
            return missed
        read = {each.name for each in self._moved(receipt) if each.kind is Kind.READ}
        return {key for key in missed if f"{self.storage.home_folder}/{key}" not in read}

    def _newer_than(self, receipt: Receipt, keys: Sequence[str]) -> list[str]:
        if not keys or not receipt.outputs:
            return []
        made_ns = self._modified_ns(min(receipt.outputs))
        return [key for key in keys if 0 < made_ns <= self._modified_ns(key)]

    def _modified_ns(self, key: str) -> int:
        """0: there is no such file."""
        path = f"{self.storage.home_folder}/{key}"
        link = run_folders.link_to(self.storage.home_folder)
        state = file_state(path, -1) if link is None else link.state_of(Dependency(Kind.READ, path, _SIZE_AND_TIME))
        return int(state.split()[1]) if " " in state else 0

    def _dispensable(self, key: str, file: File) -> list[str]:
        """The declared names of an output that is temporary, or was never seen."""
        allowed = self._outputs if file.state.sha256.startswith(_UNSEEN) else self.temporary
        return [name for name in covering(key) if name in allowed and self.is_called]

    def stand_in(self, name: str) -> tuple[FileRef, ...]:
        """What stands for a declared output that is gone, when its step is adopted."""
        key = f"{name}absent" if is_tree(name) else name
        digest = hashlib.sha256(ascii((self.now.key, key)).encode()).hexdigest()
        return (self._ref(key, File(FileState(0, _UNSEEN + digest[len(_UNSEEN) :]))),)

    def is_current(self, found: FoundReceipt) -> bool:
        """Whether `use` has nothing to do."""
        return not found.replaced and found.receipt == self.latest and not self._lacks_key()

    def use(self, found: FoundReceipt) -> bool:
        """Put replaced outputs back, and spare the next run the reading of files that were only touched. False: an
        output no longer exists.

        Raises:
            VolumeFailed: an output cannot be put back.
        """
        if not all(map(self.storage.restore, found.replaced)):
            return False
        if self._owned and not self._is_latest(found.receipt):
            for tree, others in self._owned.items():
                self.storage.remove_others(tree, [*found.receipt.outputs, *others])
        is_outdated = found.receipt != self.latest and (self._outputs or self._is_latest(found.receipt))
        if is_outdated or self._lacks_key():
            with suppress(VolumeFailed):
                self._write(found.receipt)
        return True

    def dependencies(self, receipt: Receipt) -> list[Dependency]:
        """What the attempt with this receipt has used and made, besides its inputs."""
        saved = (self.storage.dependency(Kind.SAVED, key, file.state.sha256) for key, file in receipt.outputs.items())
        used = map(self._scripts.in_snapshot, self._moved(receipt)) if self._scripts else self._moved(receipt)
        return [*used, *self._declared_scripts, *saved, *receipt.versions]

    def save(self, result: Result, recorded: Iterable[Dependency], origin: str) -> bool:
        """Write the receipt of an attempt with this record. Returns whether it has the whole result.

        Raises:
            VolumeFailed: it cannot be written.
        """
        refs = {ref.key: ref for each in result.outputs.values() for ref in each}
        outputs = {key: File(self.storage.last_state(key, ref.size, ref.sha256), ref.mode) for key, ref in refs.items()}
        others, versions, is_whole = [], [], True
        for each in recorded:
            if each.kind is Kind.SAVED and each.detail != self.storage.dependency(each.kind, "", "").detail:
                is_whole = False
            elif each.kind is Kind.SAVED:
                outputs.setdefault(each.name, File(self.storage.last_state(each.name, 0, each.state)))
            elif each in self._declared_scripts:  # The receipt has them as inputs.
                continue
            elif each.kind in KINDS:
                is_in_key = each.kind is Kind.GET and value_label(each.name) in self._values
                others += [] if is_in_key or (each.kind is Kind.CWD and self._stays_in_folder) else [each]
            elif each.kind is Kind.PACKAGE:
                versions.append(each)
            elif each.kind not in _UNNEEDED:
                is_whole = False
        plain = None
        with suppress(ValueError, RecursionError):
            plain = to_plain((dict(result.values), result.limit), self._volume) if is_whole else None
        declared = {name: [ref.key for ref in each] for name, each in result.outputs.items()}
        log = {self._log: File(state)} if self._log and (state := self.storage.state(self._log)) else {}
        made = outputs, declared, tuple(others), self.now.places, plain, origin, log, tuple(versions)
        notes = tuple([(each.topic, each.detail) for each in task_notes.pending.values() if each.topic in _LASTING])
        self._write(Receipt(self.now.parts, self.now.inputs, *made, notes, self._scratch if notes else ()))
        return plain is not None

    def existing_outputs(self) -> tuple[Outputs, list[str], str]:
        """The declared outputs that the volume has now, the names of the missing ones, and a remark on files that the
        last receipt lacks. If a folder still has all files of this receipt unchanged, the others are leftovers.

        Raises:
            WorkflowError: one of them cannot be read.
        """
        found: Outputs = {}
        remarks = []
        for name in self._outputs:
            keys = self.storage.keys_below(name) if is_tree(name) else [name]
            states = {key: state for key in keys if (state := self.storage.state(key))}
            if name in self._optional and self._is_leftover(name):
                remarks += [f"without {name}, not of its last run"] if states else []
                states = {}
            made = {key: self.latest.outputs[key] for key in self.latest.declared.get(name, ())} if self.latest else {}
            if made and (others := states.keys() - made.keys()):
                is_intact = all(key in states and states[key].sha256 == made[key].state.sha256 for key in made)
                states = {key: states[key] for key in made} if is_intact else states
                remarks.append(f"{'without' if is_intact else 'with'} {format_keys(others, 3)}, not of its last run")
            found[name] = tuple(self._ref(key, File(state, self.storage.mode(key))) for key, state in states.items())
        has_run = self.latest is not None or any(found.values()) or (self._log and self.storage.exists(self._log))
        missing = [name for name, files in found.items() if not files and not (has_run and name in self._optional)]
        return found, missing, "; ".join(remarks)

    def _is_leftover(self, name: str) -> bool:
        """Whether the last run has not written this output."""
        return self.latest is not None and self.latest.declared.get(name) == []

    def edited_outputs(self) -> dict[str, str]:
        """The checksums of the outputs that somebody has changed since the last receipt, by their keys.

        Raises:
            WorkflowError: one of them cannot be read.
        """
        edited = {}
        outputs = {} if self.latest is None else self.latest.outputs
        with self._shared_lookups(outputs):
            for key, file in outputs.items():
                state = self.storage.state(key, file.state)
                if state is not None and state.sha256 != file.state.sha256 and key not in self.now.inputs:
                    edited[key] = state.sha256
        return edited

    def age_warning(self, outputs: Outputs, inputs: Iterable[str]) -> str:
        """Names an output on a folder that is older than one of the inputs, as `make` would; empty: there is none."""

        def times(keys: Iterable[str]) -> list[tuple[int, str]]:
            found = {key: status_of(os.path.join(top, key)) for key in keys if (top := self.storage.folder)}
            return sorted((each.st_mtime_ns, key) for key, each in found.items() if each is not None)

        made, used = times(ref.key for each in outputs.values() for ref in each), times(inputs)
        is_older = made and used and made[0][0] < used[-1][0]
        return f"{made[0][1]} is older than its input {used[-1][1]}" if is_older else ""

    def _read(self, name: str) -> Receipt | None:
        note = self.storage.read_note(f"receipts/{name}")
        receipt = decode(note) if note else None
        if receipt is None or receipt.places[1:] == self._places[1:] or not all(receipt.places[1:2]):
            return receipt
        old, new = "".join(receipt.places[1:2]) + "/", f"{self._places[1]}/"  # Inputs beside the script have moved too.
        inputs = {new + key[len(old) :] if key.startswith(old) else key: file for key, file in receipt.inputs.items()}
        return receipt._replace(inputs=inputs)

    def _read_by_key(self) -> Receipt | None:
        for key in dict.fromkeys(self.keys):
            stored = self._read(key)
            receipt = stored and self._narrowed(stored)
            if receipt is not None and not receipt.difference(self.now):
                return receipt
        return None

    def _narrowed(self, receipt: Receipt) -> Receipt:
        """Without what does not count (invariant 4). Earlier versions have also listed the caches in input folders."""
        inputs, present = receipt.inputs, self._whole.inputs
        if not inputs.keys() <= present.keys():
            inputs = {key: inputs[key] for key in without_caches(inputs, "/".join(present))}
        return receipt._replace(parts=reaching(receipt.parts, self._reach), inputs=inputs)

    def _lacks_key(self) -> bool:
        """Whether it must be under its key, but is only under its former one."""
        if self.has_named_outputs or self.now.parts == self._whole.parts:
            return False
        return self._read(self.now.key) is None

    def _is_latest(self, receipt: Receipt) -> bool:
        return self.latest is not None and not self.latest.difference(receipt)

    def _write(self, receipt: Receipt) -> None:
        data = encode(receipt._replace(parts=self._whole.parts))
        if not self.has_named_outputs:  # Steps with other values may write to its name at the same time.
            self.storage.write_note(f"receipts/{receipt.key}", data)
        elif self._stored is not None and not self._is_latest(receipt):
            self.storage.write_note(f"receipts/{self._narrowed(self._stored).key}", encode(self._stored))
        self.storage.write_note(f"receipts/{self._name}", data)

    def _ref(self, key: str, file: File) -> FileRef:
        return FileRef(self._volume, key, type_of_name(key), file.state.size, file.state.sha256, file.mode)

    def _result(self, receipt: Receipt) -> Result | None:
        if len(receipt.places) != len(self._places):
            raise ValueError("it has other folders")
        if self.has_named_outputs and receipt.declared.keys() != {*self._outputs}:
            raise ValueError("it has other outputs")
        if receipt.result is None:
            return None
        values, limit = from_plain(receipt.result, self._volume)
        outputs = {
            name: tuple([self._ref(key, receipt.outputs[key]) for key in keys])
            for name, keys in receipt.declared.items()
        }
        return Result(dict(values), None if limit is None else tuple(map(str, limit)), outputs)

    def _moved(self, receipt: Receipt) -> Iterator[Dependency]:
        """Its dependencies at the current place of the project. If this is a copy, the step may still reach the files
        of the original, as through `PATH`, so both count."""
        if receipt.places == self.now.places:
            yield from receipt.dependencies
            return
        moves = [(old, new) for old, new in zip(receipt.places, self.now.places, strict=True) if old and new]
        moves.sort(key=lambda move: -len(move[0]))
        for each in receipt.dependencies:
            old, new = next((move for move in moves if f"{each.name}/".startswith(f"{move[0]}/")), ("", ""))
            yield each._replace(name=new + each.name[len(old) :])
            if old != new and each.kind is not Kind.CWD and os.access(each.name, os.F_OK):
                yield each


def _digest(value: object, places: tuple[str, ...]) -> str:
    """A digest that does not depend on where the project is."""
    others: list[object] = []
    portable = _portable(value, _marks(places), others)
    return (digest_of(portable) if others else short_digest(ascii(portable).encode()))[:_DIGITS]


@lru_cache(maxsize=16)
def _marks(places: tuple[str, ...]) -> list[tuple[str, str]]:
    """What stands for each folder, from the inside out."""
    return sorted(((f"{place}/", f"\0{at}/") for at, place in enumerate(places) if place), key=lambda m: -len(m[0]))


def _portable(value: Any, marks: Sequence[tuple[str, str]], others: list[object]) -> object:
    """`others` gets the objects that their texts do not describe."""
    kind = type(value)
    if kind is str:
        for place, mark in marks if "/" in value else ():
            value = value.replace(place, mark)
    elif kind is tuple or kind is list:
        return kind([_portable(each, marks, others) for each in value])
    elif kind is dict:
        return {_portable(key, marks, others): _portable(each, marks, others) for key, each in value.items()}
    elif kind is FileRef:
        return {"\0file": (value.key, value.type, value.sha256)}
    elif isinstance(value, PurePath):
        return {"\0path": _portable(str(value), marks, others)}
    elif kind not in _SCALARS:
        others.append(value)
    return value
