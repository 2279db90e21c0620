"""Gives each task and each call its own stream of random numbers.

A copy of a generator draws the same numbers in every task. So the generators at the top of a script or module, and the
global ones of `random`, NumPy and torch if they were seeded, are seeded again for each task: from their *seed*, a
digest of the state that they had, and from the *identity* of the task. An empty seed stands for a generator that was
made without one. The same is done for a generator in a result that several tasks get (`reseed_shared`).

Nobody knows whether more calls or rows will get a generator that is an argument. So the first gets its state, and each
further one a copy that is seeded from this state and their count (`UseCounter`).

Invariants:
1. The numbers of a task depend only on these two, and not on its process, its attempt, or earlier tasks.
2. Without a seed, they depend on the *attempt*, which includes the run. So no others have them, but `meshflow debug`.
   A task that has called tasks keeps the numbers of that attempt.
3. Otherwise they come from the system: in calls, in forks of a task, and for the global generator of torch, which uses
   only 32 bits of a seed.
"""

import _random
import ast
import copy
import os
import random
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial
from itertools import count
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakSet

from meshflow.hashes import blake2b
from meshflow.interpreter import user_code
from meshflow.interpreter.import_hooks import once_imported
from meshflow.interpreter.outline import Outline
from meshflow.interpreter.wrapping import wrap
from meshflow.moved import stored_as

_SEED_BYTES = 16
_DEPTH = 3
_MAX_COUNT = 256
"""Generators are looked for in containers and objects up to this depth and size."""
_MAX_COUNTED = 4096

_CHOSEN_TORCH_SEEDS = 1 << 40
"""torch takes 64 bits from the system. People choose smaller numbers."""

_LEAVES = frozenset((str, bytes, int, float, bool, complex, type(None), ModuleType))
_STREAM_FLAG = 1 << 8 * _SEED_BYTES
"""Marks the number that was added to the key of a `SeedSequence`."""


class _Adapter(NamedTuple):
    """How to handle the generators of one class."""

    state: Callable[[Any], object]
    seed: Callable[[Any, int], object]


def _seed_numpy(generator: Any, number: int) -> None:
    generator.bit_generator.__init__(number)  # In place, and also for `spawn`.


def _seed_legacy(generator: Any, number: int) -> None:
    generator._bit_generator.__init__(number)
    generator.set_state(generator._bit_generator.state)  # It may have kept half of a pair of normal numbers.


def _seed_children(sequence: Any, number: int) -> None:
    """Only `spawn` uses up a `SeedSequence`. Generators that are made of it directly are meant to be alike."""
    key = [each for each in sequence.spawn_key if each < _STREAM_FLAG]
    _set_sequence(sequence, sequence.pool, {**sequence.state, "spawn_key": (*key, _STREAM_FLAG + number)}, 0)


def _set_sequence(sequence: Any, pool: Any, state: Mapping[str, object], spawned: int) -> None:
    sequence.__init__(**{**state, "n_children_spawned": spawned})
    sequence.pool[:] = pool


_BITS = _Adapter(
    lambda each: ("bits", each.state, getattr(each._seed_seq, "n_children_spawned", 0)),
    lambda each, number: each.__init__(number),
)

_ADAPTERS = {
    **{(f"numpy.random._{name.lower()}", name): _BITS for name in ("MT19937", "PCG64", "Philox", "SFC64")},
    ("numpy.random._pcg64", "PCG64DXSM"): _BITS,
    ("numpy.random.bit_generator", "SeedSequence"): _Adapter(lambda each: (each.state, each.pool), _seed_children),
    ("random", "Random"): _Adapter(lambda each: each.getstate(), lambda each, number: each.seed(number)),
    ("numpy.random._generator", "Generator"): _Adapter(
        lambda each: (each.bit_generator.state, getattr(each.bit_generator._seed_seq, "n_children_spawned", 0)),
        _seed_numpy,
    ),
    ("numpy.random.mtrand", "RandomState"): _Adapter(lambda each: each.get_state(legacy=False), _seed_legacy),
    ("torch._C", "Generator"): _Adapter(
        lambda each: bytes(each.get_state().tolist()), lambda each, number: each.manual_seed(number >> 65)
    ),
}

GLOBAL: dict[str, Callable[[Any], Any]] = {
    "random": lambda module: module._inst,
    "numpy.random": lambda module: module.mtrand._rand,
    "torch": lambda module: module.default_generator,
}
"""The generators behind `random.random`, `numpy.random.normal` and `torch.rand`, by module."""


class Stream(NamedTuple):
    """A generator that is seeded again for each task."""

    generator: Any
    seed: str
    place: str = ""
    """Its module and its number there; empty: it is in none."""


def _adapter(value: object) -> _Adapter | None:
    return _ADAPTERS.get((type(value).__module__, type(value).__name__))


def is_generator(value: object) -> bool:
    """Whether it is a `random.Random`, a `torch.Generator`, or one of the sources of random numbers in NumPy."""
    return _adapter(value) is not None


def global_name(value: object) -> str:
    """The module whose global generator this is; empty: it is none."""
    return next((name for name in GLOBAL if name in sys.modules and GLOBAL[name](sys.modules[name]) is value), "")


def generators_in(value: Any, depth: int = _DEPTH) -> Iterator[Any]:
    """The generators in a value, except the global ones."""
    kind = type(value)
    if kind in _LEAVES or not depth:
        return
    parts: Any = ()
    if is_generator(value):
        if not global_name(value):
            yield value
    elif kind in (list, tuple, dict):
        parts = value.values() if kind is dict else value
    elif kind in (MethodType, BuiltinMethodType) or kind.__name__ == "cython_function_or_method":
        parts = [getattr(value, "__self__", None)]
    elif kind is FunctionType:
        has_values = value.__closure__ or value.__defaults__ or value.__kwdefaults__
        parts = captured_values(value) if has_values and user_code.may_define(value) else ()
    elif kind is partial:
        parts = [value.func, *value.args, *value.keywords.values()]
    elif issubclass(kind, type):
        parts = vars(value).values() if user_code.may_define(value) else ()
    elif kind.__dictoffset__ and not issubclass(kind, ModuleType):
        try:
            parts = object.__getattribute__(value, "__dict__").values()
        except AttributeError:
            return
    if depth > 1 and len(parts) <= _MAX_COUNT and not are_leaves(parts := [*parts]):
        for part in parts:
            yield from generators_in(part, depth - 1)


def are_leaves(values: Iterable[object]) -> bool:
    """Whether it is plain at first sight that they have no generators."""
    return _LEAVES.issuperset(map(type, values))


def captured_values(function: FunctionType) -> list[object]:
    """The defaults of a function, and the values in its closure."""
    found = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It has no value yet.
            found.append(cell.cell_contents)
    return found


# --- seeds ---

_unseeded: "WeakSet[random.Random]" = WeakSet()
_entropies: set[int] = set()
"""The numbers that NumPy has taken from the system."""

has_seed: dict[str, bool] = {}
"""Whether the global generators of `random` and NumPy have a seed."""
_counts: dict[object, tuple[object, int]] = {}
"""The number of calls that have got a stream of a generator, by its `id`; with the generator."""


@cache
def watch() -> None:
    """From now on, notice which generators get no seed."""

    def on_seed(_: object, generator: random.Random, a: object = None, *__: object, **___: object) -> None:
        (_unseeded.add if a is None else _unseeded.discard)(generator)

    def watch_numpy(module: Any) -> None:
        original = module.bit_generator.randbits

        def record_entropy(bits: int) -> int:
            if len(_entropies) > _MAX_COUNTED:
                _entropies.clear()
            _entropies.add(entropy := original(bits))
            return int(entropy)

        module.bit_generator.randbits = record_entropy
        _watch_global(module, is_seeded_already=module.mtrand._rand._bit_generator._seed_seq is None)
        if _attempt:
            _seed_numpy_for_attempt(module)

    def watch_torch(module: Any) -> None:
        for path in ("manual_seed", "random.manual_seed"):
            wrap(module, path, after=lambda *_, **__: _counts.pop(id(module.default_generator), None))

    wrap(random, "Random.seed", after=on_seed)
    _watch_global(random, is_seeded_already=any(map(_seeds, user_code.outlines())))
    once_imported("numpy.random", watch_numpy)
    once_imported("torch", watch_torch)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_forget_attempt)


def _seeds(source: Outline) -> bool:
    """`random` does not remember whether it was seeded, so for the time before `watch` only the text tells."""
    for node in source.nodes("seed"):
        if isinstance(node, ast.Call):
            name = source.full_name(node.func)
            is_direct = name == "random.seed" and bool(node.args or node.keywords)
            if is_direct or name.rpartition(".")[2] in ("seed_everything", "set_seed"):
                return True
    return False


def _watch_global(module: Any, *, is_seeded_already: bool) -> None:
    def on_seed(_: object, *arguments: object, **keywords: object) -> None:
        _counts.pop(id(GLOBAL[module.__name__](module)), None)
        has_seed[module.__name__] = next(iter((*arguments, *keywords.values())), None) is not None

    has_seed[module.__name__] = is_seeded_already
    for name in ("seed", "setstate", "set_state"):
        wrap(module, name, after=on_seed)


def is_unseeded(generator: Any) -> bool:
    """Whether a generator is known to be made without a seed. This is known for those that a script or its modules
    make, and for their copies in task processes. For those that a program has made before its first submission, it is
    not."""
    return is_generator(generator) and not seed_of(generator)


def seed_of(generator: Any) -> str:
    """The digest of a generator's state, in a task process of that at the submission; empty: it has no seed."""
    if name := global_name(generator):
        return _digest(generator) if is_seeded(name) else ""
    for stream in (*code_streams, *_module_streams.values()):
        if stream.generator is generator:
            return stream.seed
    if isinstance(generator, random.Random):
        return "" if generator in _unseeded else _digest(generator)
    return "" if _entropy_of(generator) in _entropies else _digest(generator)


def _entropy_of(generator: Any) -> int | None:
    bits = getattr(generator, "bit_generator", None) or getattr(generator, "_bit_generator", generator)
    entropy = getattr(getattr(bits, "_seed_seq", None), "entropy", None)
    return entropy if type(entropy) is int else None


def mark_seeded(generator: Any) -> None:
    """Let a copy of a seeded generator count as seeded. Copies are created without a seed, and then get their state."""
    if isinstance(generator, random.Random):
        _unseeded.discard(generator)
    elif (entropy := _entropy_of(generator)) is not None:
        _entropies.discard(entropy)


def is_seeded(name: str) -> bool:
    """Whether the global generator of an imported module has a seed."""
    if name == "torch":
        return bool(sys.modules[name].initial_seed() < _CHOSEN_TORCH_SEEDS)
    return has_seed.get(name, False)


def _digest(generator: object) -> str:
    kind = _adapter(generator)
    assert kind is not None, generator
    return blake2b(repr(_plain(kind.state(generator))).encode(), digest_size=_SEED_BYTES).hexdigest()


def _plain(state: Any) -> object:
    if isinstance(state, dict):
        return [*map(_plain, state.values())]
    if isinstance(state, tuple):
        return [*map(_plain, state)] if len(state) < _DEPTH * 2 else state
    return state.tolist() if hasattr(state, "tolist") else state


def save_global(name: str) -> Callable[[], None]:
    """A function that gives the global generator of an imported module its present state again, or a new one if it has
    no seed."""
    if not is_seeded(name):
        return partial(unseed, name)
    return partial(set_global, name, copy.deepcopy(GLOBAL[name](sys.modules[name])))


def set_global(name: str, generator: object) -> None:
    """Give the global generator of an imported module the state of this generator, which counts as a seed."""
    has_seed[name] = True
    _copy_state(generator, GLOBAL[name](sys.modules[name]))


def unseed(name: str) -> None:
    """Let the global generator of an imported module draw numbers that nobody can repeat."""
    has_seed[name] = False
    _reseed(Stream(GLOBAL[name](sys.modules[name]), ""))


# --- where code is sent ---


def reduce_stream(generator: object) -> tuple[Any, ...]:
    """The instructions for `pickle` to create a generator of the code again, with the stream of the task."""
    seed = seed_of(generator)
    blank = copy.deepcopy(generator)
    _seed(blank, 0)  # So that the bytes are the same for each submission, also without a seed.
    return _restore_stream, (blank, seed)


def seeded_streams(generators: Iterable[object]) -> list[Stream]:
    """Those of the generators that have a seed, each once."""
    return [Stream(each, seed) for each in {id(each): each for each in generators}.values() if (seed := seed_of(each))]


def next_call_numbers(streams: Iterable[Stream]) -> dict[str, int]:
    """The identity of the next call that may draw from these generators: how many calls had each of them before."""
    found = {}
    for generator, seed, _ in streams:
        found[seed] = before = _counts.pop(id(generator), (None, 0))[1]
        _counts[id(generator)] = generator, before + 1
    if len(_counts) > _MAX_COUNTED:
        del _counts[next(iter(_counts))]
    return found


def call_seed(generator: object) -> str:
    """The seed of a global generator for calls. It changes when the generator is seeded, not when the program draws."""
    if id(generator) not in _counts or id(generator) not in _call_seeds:
        _call_seeds[id(generator)] = seed_of(generator)
    return _call_seeds[id(generator)]


_call_seeds: dict[int, str] = {}


class UseCounter:
    """Counts how often each generator was an argument. Any thread may use it."""

    def __init__(self, limit: int = _MAX_COUNTED) -> None:
        self._counts: dict[int, tuple[object, Iterator[int]]] = {}
        self._limit = limit

    def count_uses(self, generators: Iterable[object]) -> dict[int, int]:
        """Count a use of these. Returns the number of earlier uses of each, by its `id`."""
        if len(self._counts) > self._limit:  # NumPy allows no weak references.
            unreferenced = _reference_count((object(), None))
            for key in [*self._counts]:
                if _reference_count(self._counts.get(key, (None, None))) <= unreferenced:
                    self._counts.pop(key, None)
            self._limit = max(self._limit, 2 * len(self._counts))
        by_id = {id(each): each for each in generators}
        return {key: next(self._counts.setdefault(key, (each, count()))[1]) for key, each in by_id.items()}


def _reference_count(entry: tuple[object, object]) -> int:
    return sys.getrefcount(entry[0])


def copy_for_use(generator: object, number: int) -> Any:
    """The copy of a generator for a further use as an argument."""
    _seed(created := copy.deepcopy(generator), _derive_seed(_digest(generator), f"use {number}"))
    return created


# --- in a task process ---

code_streams: list[Stream] = []
"""The generators that came with the code of the running task."""
_module_streams: dict[int, Stream] = {}
_global_streams: dict[str, Stream] = {}

_identity: str | Mapping[str, int] = ""
"""The name of the task; or the numbers of the call, by seed."""
_attempt = ""
"""The `attempt_name` of the task; empty: it is no task."""


def attempt_name(run: str, task: str, number: int) -> str:
    """What tells an attempt at a task of a dag run from all others."""
    return f"{run}/{task}#{number}"


def begin(identity: str | Mapping[str, int], code: Iterable[Stream] = (), attempt: str = "") -> None:
    """A task or call begins. `code` are the generators of its code, unless that is yet to be unpickled."""
    global _identity, _attempt
    _identity, _attempt = identity, attempt
    code_streams[:] = code
    if code_streams or _module_streams or _global_streams:
        for stream in _all_streams():
            _reseed(stream)


def seed_from_attempt() -> None:
    """The task is loaded. Give the generators that have no seed the numbers of its attempt. They still count as
    unseeded, so this goes past the functions that `watch` has wrapped."""
    for number, stream in enumerate(reversed(code_streams)):  # The first task of a process has spare ones in front.
        if not stream.seed:
            _seed(stream.generator, _derive_seed(_attempt, number))
    if "random" not in _global_streams:
        generator = GLOBAL["random"](random)
        _random.Random.seed(generator, _derive_seed(_attempt, "random"))
        generator.gauss_next = None
    if "numpy.random" in sys.modules and "numpy.random" not in _global_streams:
        _seed_numpy_for_attempt(sys.modules["numpy.random"])


def _seed_numpy_for_attempt(module: Any) -> None:
    generator, number = GLOBAL["numpy.random"](module), _derive_seed(_attempt, "numpy.random")
    try:
        generator.seed(memoryview(number.to_bytes(_SEED_BYTES)).cast("I").tolist())  # Much faster than `_seed`.
    except TypeError:  # After `set_bit_generator`.
        _seed(generator, number)


def _forget_attempt() -> None:
    """Otherwise the forks of a task would draw the same numbers from what they import."""
    global _attempt
    _attempt = ""


@stored_as("meshflow.models.streams", "_made")
def _restore_stream(generator: object, seed: str) -> Any:
    code_streams.append(stream := Stream(generator, seed))
    _reseed(stream)
    return stream.generator


def reseed_shared(values: Iterable[object]) -> None:
    """Other tasks get these values too, so their generators get the streams of this task."""
    for generator in {id(each): each for value in values for each in generators_in(value)}.values():
        _restore_stream(generator, _digest(generator))


def register_generators(module: str, variables: Iterable[object]) -> None:
    """From now on, the generators in these variables of a module give each task its own stream."""
    for number, generator in enumerate(each for value in variables for each in generators_in(value)):
        if id(generator) not in _module_streams:
            stream = _module_streams[id(generator)] = Stream(generator, seed_of(generator), f"{module}/{number}")
            _reseed(stream)


def register_global(name: str, seed: str | None) -> None:
    """The same for the global generator of an imported module. None: it has no seed any more."""
    if seed is not None:
        _global_streams[name] = Stream(GLOBAL[name](sys.modules[name]), seed)
        _reseed(_global_streams[name])
    elif _global_streams.pop(name, None):
        unseed(name)


def clear_modules() -> None:
    """The user's modules are no longer imported."""
    _module_streams.clear()


@contextmanager
def importing(module: str) -> Iterator[None]:
    """Within the block, a module of the user is imported. It draws the same numbers in every process, and its task
    draws the same ones as if the module had been there."""
    global _identity
    identity, _identity = _identity, f"import {module}"
    before = {id(each.generator): copy.deepcopy(each.generator) for each in _process_streams()}
    for stream in _process_streams():
        _reseed(stream)
    try:
        yield
    finally:
        _identity = identity
        for stream in _process_streams():
            _reseed(stream)
            if id(stream.generator) in before:
                _copy_state(before[id(stream.generator)], stream.generator)


def replace_state(source: object, target: object) -> None:
    """Give a generator of a module another state. `register_generators` then takes its seed from that."""
    _module_streams.pop(id(target), None)
    _copy_state(source, target)


def _copy_state(source: Any, target: Any) -> None:
    """Give a generator the state of another one of its class."""
    if isinstance(source, random.Random):
        target.setstate(source.getstate())
    elif hasattr(source, "bit_generator"):
        target.bit_generator.state = source.bit_generator.state
    elif hasattr(source, "pool"):
        _set_sequence(target, source.pool, source.state, source.n_children_spawned)
    elif hasattr(source, "state"):
        target.state = source.state
    else:
        target.set_state(source.get_state())


def identity() -> str:
    """What the seeded streams of the current task depend on besides their seeds: its dag run and its name."""
    return str(_identity)


def used_identity() -> str:
    """The same as `identity` if the task has drawn from a seeded stream; otherwise empty."""
    for generator, seed, _ in _all_streams() if code_streams or _module_streams or _global_streams else ():
        if seed:
            _reseed(Stream(fresh := copy.deepcopy(generator), seed))
            if _digest(fresh) != _digest(generator):
                return identity()
    return ""


def _all_streams() -> list[Stream]:
    return [*code_streams, *_process_streams()]


def _process_streams() -> list[Stream]:
    return [*_module_streams.values(), *_global_streams.values()]


def _reseed(stream: Stream) -> None:
    own = _identity if isinstance(_identity, str) else _identity.get(stream.seed, "")
    if stream.seed and own != "":
        _seed(stream.generator, _derive_seed(stream.seed, own))
    elif stream.place and _attempt:
        _seed(stream.generator, _derive_seed(_attempt, f"{stream.place} {own}"))
    else:
        _seed(stream.generator, random.SystemRandom().getrandbits(8 * _SEED_BYTES))


def _derive_seed(seed: str, identity: object) -> int:
    return int.from_bytes(blake2b(f"{seed} {identity}".encode(), digest_size=_SEED_BYTES).digest())


def _seed(generator: object, number: int) -> None:
    kind = _adapter(generator)
    assert kind is not None, generator
    kind.seed(generator, number)
