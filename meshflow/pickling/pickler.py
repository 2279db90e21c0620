"""Pickles the code and data of users. Only this module uses cloudpickle.

Nodes never unpickle this data; only the process that runs a task does.

Definitions of a script are sent by value, and installed ones by name. This is cloudpickle's rule, because
`sources/script.py` removes a loaded script and its local modules from `sys.modules`. `packing/bundles.py` explains how
tasks are pickled.
"""

import copyreg
import functools
import inspect
import io
import pickle
import sys
import typing
from collections import ChainMap
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from importlib.util import find_spec
from operator import attrgetter, itemgetter
from pathlib import PosixPath, WindowsPath
from traceback import walk_stack
from types import BuiltinFunctionType, CodeType, FunctionType, GetSetDescriptorType, ModuleType
from typing import IO, TYPE_CHECKING, Any, ClassVar, NamedTuple, NewType, ParamSpec, TypeVar, TypeVarTuple
from weakref import WeakKeyDictionary, WeakSet

import cloudpickle

from meshflow.errors import PickleFailed
from meshflow.interpreter import annotations, byte_code, lazy_imports
from meshflow.interpreter.loaded_modules import is_installed, spec_of, variable
from meshflow.moved import stored_as
from meshflow.pickling import (
    arrays,
    class_states,
    manager_proxies,
    module_variables,
    random_streams,
    reducers,
    user_modules,
)
from meshflow.system.node_paths import NodePath, reduce_path, source_name
from meshflow.system.platforms import IS_WINDOWS

if TYPE_CHECKING:
    from meshflow.pickling.run_data import Output

MAX_PAYLOAD_BYTES = 512 * 1024 * 1024
"""The largest pickle that is made in one piece, such as a task or the data for `start_dag`, unless the caller sets
another limit. A node can hold several of this size. Results are pickled in parts, and have no limit."""

PROTOCOL = 5
"""The protocol of `pickle`."""

P = TypeVar("P", bound="_Pickler")

Large = bytes | memoryview
"""Data that is left out of a pickle: an object of type `bytes`, or the content of an object that supports buffers."""

_FRAMES = (pickle.FRAME, pickle.PROTO + bytes([PROTOCOL]) + pickle.FRAME)
"""The output of a pickler begins with one of these, unless it is small, or a single object."""


referenced_modules: set[str] = set()
"""The modules of functions and classes that were pickled by their names in this process."""

sent_modules: set[str] = set()
"""The names of modules that were pickled themselves, as the globals of functions are."""

referenced_names: set[str] = set()
"""Names in the code that was pickled by value, among them those of modules that it imports."""

_NOT_SHIPPED = ("__builtins__", "__cached__", "__loader__", "__path__", "__spec__")
"""Attributes that describe how a module was found. They are useless on other hosts."""
_FILENAME_INDEX = 10
"""The position of the file name among the arguments that create a code object."""


_SAFE_GLOBALS = {
    "copy": ("copy",),
    "datetime": ("date", "datetime", "time", "timedelta", "timezone"),
    "decimal": ("Decimal",),
    "fractions": ("Fraction",),
    "pathlib": ("PosixPath",),
}
"""The classes and functions that `load_restricted` may use, by module."""


@stored_as("meshflow.models.payload")
class ValueRefused(PickleFailed, pickle.PicklingError):
    """A value cannot be pickled. This is also a `pickle.PicklingError`, which users of Python's own executors know."""


def dumps(value: object, *, max_bytes: int = MAX_PAYLOAD_BYTES) -> bytes:
    """`value` as bytes.

    Raises:
        PickleFailed: it, or something in it, cannot be pickled, or the bytes would be more than `max_bytes`.
    """
    what = _describe_type(value)
    try:
        data = dump_plain(value) or dump_with(_Pickler, value)
    except Exception as exc:  # A user's __reduce__ may raise anything.
        raise ValueRefused(what, format_error(exc)) from None
    check_size(what, len(data), max_bytes)
    return data


def dump_function(function: object, large_bytes: int) -> tuple[list[bytes], list[Large], list[object]]:
    """A function in the form of `dump_parts`, and the random generators that its code has. Raises as `dumps`."""
    parts, large, pickler = _dump_out_of_band(FunctionPickler, function, function, large_bytes)
    return parts, large, [*pickler.generators.values()]


def dump_parts(value: object, large_bytes: int, uses: list[int] | None = None) -> tuple[list[bytes], list[Large]]:
    """`value` as a pickle in parts, and the separate buffers, which have at least `large_bytes` (PEP 574). With `uses`,
    it is the arguments of a call: if earlier calls have got some of its random generators, the call gets other streams
    of them, and the numbers of these calls are added to the list.

    Raises:
        PickleFailed: as `dumps`.
    """
    if uses is None:
        return dump_parts_as(value, value, large_bytes)
    found = _Generators([], {})
    pickled = dump_parts_as(value, value, large_bytes, found)
    if not found.seen or not any((earlier := _uses.count_uses(found.seen)).values()):
        return pickled
    uses += earlier.values()
    return dump_parts_as(value, value, large_bytes, _Generators([], earlier))


class _Generators(NamedTuple):
    """The random generators in the arguments of a call."""

    seen: list[object]
    use_counts: Mapping[int, int]
    """How many calls have got them, by `id`."""


_uses = random_streams.UseCounter()


def _describe_type(value: object) -> str:
    return f"a value of type {type(value).__name__}"


def dump_parts_as(
    value: object, original: object, large_bytes: int, generators: _Generators | None = None
) -> tuple[list[bytes], list[Large]]:
    """As `dump_parts`. An error names the type of `original`, for which `value` stands."""
    parts: list[Any] = []
    try:
        _PlainPickler(_Writer(parts), protocol=PROTOCOL).dump(value)
        return (parts, []) if len(parts) == 1 else extract_large_bytes(parts, [], large_bytes)
    except (_NotPlain, RecursionError):
        make = functools.partial(_PartsPickler, generators=generators)
    return _dump_out_of_band(make, value, original, large_bytes)[:2]


def _dump_out_of_band(
    make: Callable[..., P], value: object, original: object, large_bytes: int
) -> tuple[list[bytes], list[Large], P]:
    parts: list[Any] = []
    buffers: list[tuple[int, Large]] = []

    def is_in_band(buffer: pickle.PickleBuffer) -> bool:
        try:
            raw = buffer.raw()
        except BufferError:  # It does not consist of one piece.
            return True
        if raw.nbytes < large_bytes:
            return True
        buffers.append((len(parts), raw))
        return False

    try:
        with user_modules.shipping():
            pickler = make(_Writer(parts), protocol=PROTOCOL, buffer_callback=is_in_band)
            pickler.dump(value)
    except Exception as exc:  # A user's __reduce__ may raise anything.
        raise ValueRefused(_describe_type(original), format_error(exc)) from None
    # A large buffer that stays in the pickle is written as it is.
    parts = [part.raw() if isinstance(part, pickle.PickleBuffer) else part for part in parts]
    return *extract_large_bytes(parts, buffers, large_bytes), pickler


def extract_large_bytes(
    parts: list[bytes], buffers: list[tuple[int, Large]], large_bytes: int
) -> tuple[list[bytes], list[Large]]:
    """Also leave out objects of type `bytes`, for which `pickle` has no function. It writes a large one separately,
    directly after its opcode and its size. Each of the `buffers` comes with the number of parts that were written
    before it."""
    for number, part in enumerate(parts[1:], 1):
        if large_bytes <= len(part) and type(part) is bytes and not part.startswith(_FRAMES):
            kind, width = (pickle.BINBYTES, 4) if len(part) < 1 << 32 else (pickle.BINBYTES8, 8)
            opcode = kind + len(part).to_bytes(width, "little")
            if parts[number - 1].endswith(opcode):
                buffers.append((number, part))
                parts[number - 1 : number + 1] = parts[number - 1].removesuffix(opcode) + pickle.NEXT_BUFFER, b""
    return parts, [buffer for _, buffer in sorted(buffers, key=itemgetter(0))]


class _Writer:
    """Collects the output of a pickler in `parts`, without copying."""

    __slots__ = ("write",)

    def __init__(self, parts: list[bytes]) -> None:
        self.write = parts.append


def dump_plain(value: object) -> bytes | None:
    """The bytes of a value that contains no user code; None if it contains some, or may contain some."""
    file = io.BytesIO()
    try:
        _PlainPickler(file, protocol=PROTOCOL).dump(value)
    except (_NotPlain, RecursionError):
        return None
    return file.getvalue()


@stored_as("meshflow.models.payload")
def loads(data: bytes | memoryview, buffers: Sequence[Large] = ()) -> Any:
    """The value that was passed to `dumps`, or to `dump_parts`, with the buffers that it has left out. Raises all
    exceptions of unpickling."""
    if IS_WINDOWS:
        return _Unpickler(io.BytesIO(data), buffers=buffers).load()
    return pickle.loads(data, buffers=buffers) if buffers else pickle.loads(data)


def load_restricted(data: bytes, stand_ins: Mapping[tuple[str, str], object] | None = None) -> Any:
    """A date, a path or a number of Python itself, or a list of them. This is for programs that only display the
    pickles of others, because any other pickle can run code. `stand_ins` replace further names, by module and name.

    Raises:
        ValueError: it is something else.
    """
    unpickler = _RestrictedUnpickler(io.BytesIO(data))
    unpickler.stand_ins = stand_ins or {}
    try:
        return unpickler.load()
    except Exception as exc:  # Anything may come out of a pickle.
        raise ValueError(str(exc)) from None


def dump_to_file(value: object, file: IO[bytes]) -> None:
    """Write a pickle for programs without MeshFlow. Only the classes of scripts need cloudpickle there."""
    cloudpickle.dump(value, file, PROTOCOL)


def visit(value: object, is_leaf: Callable[[Any], bool]) -> None:
    """Call `is_leaf` with each part of a value, as pickle finds them. Raises as pickle does."""
    visitor = _Visitor(io.BytesIO(), 5, buffer_callback=lambda _: None)
    visitor.is_leaf = is_leaf
    visitor.dump(value)


class _Visitor(pickle.Pickler):
    is_leaf: Callable[[Any], bool]

    def persistent_id(self, part: Any) -> object:
        return 0 if self.is_leaf(part) else None


def dump_simple(value: object) -> bytes:
    """The bytes of a value that every receiver can load: numbers and texts, and tuples of them."""
    return pickle.dumps(value, PROTOCOL)


def is_by_reference(function: object) -> bool:
    """Whether a function is certainly pickled as its name and the name of its module. This is unknown for many
    functions, for which the result is False."""
    if type(function) not in (FunctionType, BuiltinFunctionType) or function.__module__ in (None, "__main__"):
        return False
    module = sys.modules.get(function.__module__)
    return (
        getattr(module, getattr(function, "__qualname__", ""), None) is function
        and not cloudpickle.list_registry_pickle_by_value()
    )


@contextmanager
def shipped_by_value(modules: Iterable[ModuleType]) -> Iterator[None]:
    """Within the block, the definitions in these modules are shipped by value, although they can be imported here."""
    registered = [module for module in modules if module.__name__ in sys.modules]
    for module in registered:
        cloudpickle.register_pickle_by_value(module)
    try:
        yield
    finally:
        for module in registered:
            cloudpickle.unregister_pickle_by_value(module)


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Ships a module by value if it cannot be imported by its name, such as one that lies next to a script.

    cloudpickle would also do this, but not for modules that mention each other, nor for packages without `__init__.py`.
    In addition, code keeps the name of its file, which some versions leave out, because tracebacks show lines of the
    file. `reducers.py` describes other things that cloudpickle does not do.
    """

    dispatch_table: ClassVar[Any] = ChainMap(
        {
            functools._lru_cache_wrapper: reducers.reduce_cached,
            functools.cached_property: reducers.reduce_cached_property,
            GetSetDescriptorType: reducers.reduce_descriptor,
            **dict.fromkeys((WindowsPath, NodePath), reduce_path),
            **dict.fromkeys((NewType, ParamSpec, TypeVarTuple), reducers.reduce_typing),
            **({typing.ForwardRef: reducers.reduce_reference} if annotations.ARE_LAZY else {}),
            **({lazy_imports.PLACEHOLDER: lazy_imports.reduce_placeholder} if lazy_imports.PLACEHOLDER else {}),
        },
        *cloudpickle.Pickler.dispatch_table.maps,
    )

    user_modules_by_name = True
    """Whether objects that are defined beside the script are pickled by name, together with their definition."""

    def reducer_override(self, obj: object) -> Any:
        if isinstance(obj, CodeType):
            referenced_names.update(obj.co_names)
            make, arguments = self.dispatch_table[CodeType](obj)
            file = "".join(source_name(obj.co_filename))  # a new text: the bytes must not depend on its other uses
            return make, (*arguments[:_FILENAME_INDEX], file, *arguments[_FILENAME_INDEX + 1 :])
        if user_modules.modules and self.user_modules_by_name and user_modules.defines(obj):
            return _reduce_user_definition(obj)
        if generator := reducers.reduce_generator(obj):
            return generator
        if type(obj).__name__ in arrays.ZARR_STORES and (store := arrays.reduce_zarr_store(obj)):
            return store
        if manager_proxies.is_proxy(obj):
            return manager_proxies.reduce_proxy(obj)
        if isinstance(obj, ModuleType):
            if type(obj) is not ModuleType and (found := reducers.reduce_module(obj)):
                return found
            if sys.modules.get(obj.__name__) is not obj:
                content = {name: value for name, value in vars(obj).items() if name not in _NOT_SHIPPED}
                return (ModuleType, (obj.__name__,), content)
            sent_modules.add(obj.__name__)
        if isinstance(obj, type) and obj.__module__ == "builtins" and (found := reducers.reduce_unnamed_class(obj)):
            return found
        if isinstance(obj, type) and lacks_id(obj):
            guard_classes()
            class_states.local_classes.add(obj)
            import_module("meshflow.fingerprints.class_ids").assign_id(obj)  # It describes classes by pickling.
        if annotations.ARE_LAZY and isinstance(obj, type | FunctionType):
            reduced = reducers.reduce_annotated(obj, super().reducer_override)
        else:
            reduced = super().reducer_override(obj)
        if not isinstance(reduced, tuple):
            if isinstance(obj, (type, FunctionType)) and isinstance(obj.__module__, str):
                referenced_modules.add(obj.__module__)
            return reduced
        if reducers.is_dispatching(obj):
            return reducers.reduce_dispatching(obj)
        if isinstance(obj, FunctionType):
            if IS_WINDOWS:
                reducers.rename_source(reduced)
            return module_variables.with_library_references(obj, reduced)
        if isinstance(obj, type):
            return reducers.with_subclasses(obj, reducers.with_slots(obj, reduced))
        return reduced


class _PartsPickler(_Pickler):
    """Leaves the data of more kinds of arrays out of the pickle."""

    def __init__(self, file: "_Writer", generators: _Generators | None = None, **options: Any) -> None:
        super().__init__(file, **options)
        self.generators = generators

    def reducer_override(self, obj: object) -> Any:
        if self.generators is not None and random_streams.is_generator(obj) and not random_streams.global_name(obj):
            self.generators.seen.append(obj)
            if number := self.generators.use_counts.get(id(obj)):
                return itemgetter(0), ([random_streams.copy_for_use(obj, number)],)
        return arrays.reduce_array(obj) or super().reducer_override(obj)


class _DefinitionPickler(_Pickler):
    """Ships objects by value that are defined in modules beside the script."""

    user_modules_by_name = False

    def reducer_override(self, obj: object) -> Any:
        if isinstance(obj, type) and user_modules.defines(obj):
            cloudpickle.cloudpickle._lookup_class_or_track(user_modules.class_id(obj), obj)
        return super().reducer_override(obj)


def _dump_definition(value: object) -> bytes:
    with shipped_by_value(user_modules.loaded()):
        return dump_with(_DefinitionPickler, value)


class CodePickler(_Pickler):
    """Leaves out the parts of objects that a payload does not need. The classes of these objects have a method
    `reduce_in_payload`.

    Functions bring the globals that they mention: a callback that starts a sub-dag would bring all tasks of that dag.
    """

    def reducer_override(self, obj: object) -> Any:
        """The pickled form of `obj`. Called by `pickle`."""
        reduce = getattr(type(obj), "reduce_in_payload", None)
        return super().reducer_override(obj) if reduce is None else reduce(obj)


class _NotPlain(Exception):
    """A value contains an object that only cloudpickle can handle."""


class _PlainPickler(pickle.Pickler):
    """Pickles task data of numbers, texts, bytes and the built-in containers of Python, three times as fast as
    cloudpickle, and refuses everything else.

    `pickle` calls `reducer_override` for every object whose type is not exactly one of these. So it cannot pickle an
    object by reference that the receiver cannot import: a function, a class, or an object of a class. The exceptions
    are the classes of MeshFlow that have the attribute `_is_plain_data`.
    """

    def reducer_override(self, obj: object) -> Any:
        if "_is_plain_data" in vars(obj if type(obj) is type else type(obj)):
            return NotImplemented
        raise _NotPlain


_GLOBALS = frozenset(["globals"])


class FunctionPickler(_Pickler):
    """Pickles the code that tasks and calls run. Its random generators give each of them its own stream
    (`random_streams.py`), and objects that exist once in a process stay so (`module_variables.py`)."""

    def __init__(self, file: "io.BytesIO | _Writer", protocol: int = PROTOCOL, **options: Any) -> None:
        super().__init__(file, protocol=protocol, **options)
        self.generators: dict[int, object] = {}
        """Those that the code has, by their `id`."""

    def reducer_override(self, obj: object) -> Any:
        """The pickled form of `obj`. Called by `pickle`."""
        if id(obj) in self.generators:
            return random_streams.reduce_stream(obj)
        reduced = super().reducer_override(obj)
        if isinstance(obj, FunctionType | type) and isinstance(reduced, tuple) and len(reduced) > 2:
            values: list[object] = [obj]
            if isinstance(obj, FunctionType) and not reducers.is_dispatching(obj):
                names = reduced[2][1]["__globals__"]
                names |= _dynamic_globals(obj)
                lazy_imports.resolve(names, [*names])
                module_variables.replace_singletons(names, _can_be_pickled)
                _warn_of_copies(obj)
                values = [*names.values(), *random_streams.captured_values(obj)]
            self.generators.update((id(each), each) for value in values for each in random_streams.generators_in(value))
        return reduced


def _warn_of_copies(function: FunctionType) -> None:
    """A task process only passes on functions that were checked at the submission."""
    if not user_modules.modules and not is_installed(function.__code__.co_filename):
        from meshflow.pickling.copied_variables import warn_of_copies  # Task processes do not need it.

        warn_of_copies(function, lambda value: not module_variables.is_singleton(value, _can_be_pickled))


def _dynamic_globals(function: FunctionType) -> dict[str, object]:
    """The globals that a function may use although its code does not mention them."""
    known, code = function.__globals__, function.__code__
    is_any = "globals" not in known and byte_code.mentions(code, _GLOBALS) and "__file__" in known
    names = [name for name in known if not name.startswith("__")] if is_any else byte_code.query_variables(code)
    return {name: known[name] for name in names if name in known and (not is_any or _is_sendable(known[name]))}


def _is_sendable(value: object) -> bool:
    """Tasks and workflows are left out, because they would bring the whole script."""
    return not str(type(value).__module__).startswith("meshflow.") and _can_be_pickled(value)


def _can_be_pickled(value: object) -> bool:
    try:
        dump_parts(value, 0)
    except PickleFailed:
        return False
    return True


@stored_as("meshflow.models.payload")
def _shared(position: int) -> object:
    """The placeholder in the pickle of a task for the object at this position in the code. `TaskUnpickler` replaces it
    with the object."""
    raise AssertionError(f"position {position} of the code is asked for without the code")


class TaskPickler(CodePickler):
    """Pickles one task after the other, replacing each function and class by its position in `code`."""

    def __init__(self, output: "Output") -> None:
        self.output = output
        super().__init__(output, protocol=PROTOCOL, buffer_callback=output.is_in_band)
        self.code: list[object] = []
        self._indices: dict[int, int] = {}
        self.generators: list[object] = []
        """The random generators in the tasks since it was cleared."""
        self.shared: Collection[int] = ()
        """The `id` of those that give each task its own stream."""

    def dump_task(self, task: object) -> bytes:
        """The bytes of the task. Until the next call, `code` contains the code that it uses."""
        self.code, self._indices = [], {}
        return self.dump_variant(task)

    def dump_variant(self, task: object) -> bytes:
        """The bytes of another form of the last task, which shares its `code`."""
        self.clear_memo()
        self.dump(task)
        return self.output.take()

    # Not `persistent_id`, which is also called for each number and text, and so takes as long as everything else.
    def reducer_override(self, obj: object) -> Any:
        """The pickled form of `obj`. Called by `pickle`."""
        if not isinstance(obj, FunctionType | type):
            if random_streams.is_generator(obj) and not random_streams.global_name(obj):
                self.generators.append(obj)
                if id(obj) in self.shared:
                    return random_streams.reduce_stream(obj)
            return super().reducer_override(obj)
        if obj is _shared:
            return NotImplemented
        index = self._indices.setdefault(id(obj), len(self.code))
        if index == len(self.code):
            self.code.append(obj)
        return _shared, (index,)


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        return NodePath if IS_WINDOWS and found is PosixPath else found


class _RestrictedUnpickler(_Unpickler):
    stand_ins: Mapping[tuple[str, str], object]

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) in self.stand_ins:
            return self.stand_ins[module, name]
        if name not in _SAFE_GLOBALS.get(module.partition(".")[0], ()):
            raise pickle.UnpicklingError(name)
        return super().find_class(module, name)


class TaskUnpickler(pickle.Unpickler):
    """Creates a task from the bytes of `TaskPickler`, with the given `code`."""

    def __init__(self, data: bytes, code: list[object], buffers: Iterable[bytearray] | None = None) -> None:
        super().__init__(io.BytesIO(data), buffers=buffers)
        self._code = code

    def find_class(self, module: str, name: str) -> Any:
        """The object with this name in a pickle. Called by `pickle`."""
        if name == _shared.__name__ and module == _shared.__module__:
            return self._code.__getitem__
        return super().find_class(module, name)


def deep_copy(value: object, is_shared: Callable[[object], bool]) -> Any:
    """A copy for this process. It shares the parts that `is_shared` selects, and those that cannot be pickled."""
    file, buffers = io.BytesIO(), list[bytearray]()
    copier = _CopyPickler(file, PROTOCOL, buffer_callback=lambda each: buffers.append(bytearray(each.raw())))
    copier.is_shared, copier.shared = is_shared, []
    copier.dump(value)
    return TaskUnpickler(file.getvalue(), copier.shared, buffers).load()


class _CopyPickler(pickle.Pickler):
    is_shared: Callable[[object], bool]
    shared: list[object]

    def reducer_override(self, obj: Any) -> Any:
        """The recipe for a copy of the object, or else a reference to it."""
        if obj is _shared:
            return NotImplemented
        if not self.is_shared(obj):
            with suppress(Exception):  # A user's __reduce__ may raise anything.
                reduce = copyreg.dispatch_table.get(type(obj))
                if not isinstance(reduced := reduce(obj) if reduce else obj.__reduce_ex__(PROTOCOL), str):
                    return reduced
        self.shared.append(obj)
        return _shared, (len(self.shared) - 1,)


def shipped_class(module: str, name: str) -> Any:
    """The class with this name that this process has received by value. Otherwise, the object with this name in the
    globals of a function of that module that is running in any thread. None: there is neither."""
    known: list[type] = list(cloudpickle.cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.values())
    for each in known:
        if (each.__module__, each.__qualname__) == (module, name):
            return each
    for top in sys._current_frames().values():
        for frame, _ in walk_stack(top):
            names = frame.f_globals
            if names.get("__name__") == module and name in names and "__spec__" not in names:  # It is imported here.
                return names[name]
    return None


@functools.cache
def guard_classes() -> None:
    """From now on, unpickling does not change the classes that are in use (`class_states.py`)."""
    cloudpickle.cloudpickle._class_setstate = class_states.guard_set_state(cloudpickle.cloudpickle._class_setstate)


@contextmanager
def functions_by_value() -> Iterator[WeakSet[FunctionType]]:
    """The functions that pickles bring within the block, as long as they exist."""
    internals, found = cloudpickle.cloudpickle, WeakSet[FunctionType]()
    original = internals._make_function

    def make_function(*arguments: object) -> object:
        found.add(function := original(*arguments))
        return function

    internals._make_function = make_function
    try:
        yield found
    finally:
        internals._make_function = original


@contextmanager
def unpickling_with(classes: Mapping[str, type]) -> Iterator[None]:
    """Within the block, these take the place of the classes with their names that pickles bring."""
    internals = cloudpickle.cloudpickle
    make_class, make_enum = internals._make_skeleton_class, internals._make_skeleton_enum

    def edited(module: object, name: str) -> type | None:
        found = classes.get(name)
        return found if found is not None and module in (found.__module__, "__main__") else None

    def find_class(constructor: type, name: str, bases: object, content: Mapping[str, object], *more: object) -> Any:
        found = edited(content.get("__module__"), name)
        return make_class(constructor, name, bases, content, *more) if found is None else found

    def find_enum(bases: object, name: str, qualname: str, members: object, module: str, *more: object) -> Any:
        found = edited(module, name)
        return make_enum(bases, name, qualname, members, module, *more) if found is None else found

    internals._make_skeleton_class, internals._make_skeleton_enum = find_class, find_enum
    try:
        yield
    finally:
        internals._make_skeleton_class, internals._make_skeleton_enum = make_class, make_enum


def reuse_classes() -> None:
    """From now on, unpickling a class that this process has creates no second one. cloudpickle would drop it, but its
    bases would have seen it."""
    internals = cloudpickle.cloudpickle
    make = internals._make_skeleton_class

    @functools.wraps(make)
    def make_skeleton(
        constructor: type, name: str, bases: tuple[type, ...], content: object, tracker: str, extra: object
    ) -> Any:
        if (known := internals._DYNAMIC_CLASS_TRACKER_BY_ID.get(tracker)) is not None:
            return known
        with reducers.suppress_init_subclass(base for base in bases if isinstance(base, type)):
            return make(constructor, name, bases, content, tracker, extra)

    internals._make_skeleton_class = make_skeleton
    guard_classes()


def lacks_id(kind: type) -> bool:
    """Whether a class is sent by value, and has not been sent yet. Classes with one id are one class in a receiver."""
    internals = cloudpickle.cloudpickle
    is_heap_type = bool(kind.__flags__ & 1 << 9)  # Py_TPFLAGS_HEAPTYPE
    is_new = kind not in internals._DYNAMIC_CLASS_TRACKER_BY_CLASS
    return is_heap_type and is_new and not internals._should_pickle_by_reference(kind)


def set_class_id(kind: type, name: str) -> None:
    """Give a class this id in place of a random one. What arrives with this id is of this class, unless the program
    itself has another one with it."""
    internals = cloudpickle.cloudpickle
    internals._DYNAMIC_CLASS_TRACKER_BY_CLASS[kind] = name
    known = internals._DYNAMIC_CLASS_TRACKER_BY_ID.get(name)
    if known is None or variable(sys.modules["__main__"], known.__name__) is not known:
        internals._DYNAMIC_CLASS_TRACKER_BY_ID[name] = kind


def dump_with(pickler: type[_Pickler], value: object) -> bytes:
    """The bytes that a pickler of this class writes for `value`."""
    file = io.BytesIO()
    with user_modules.shipping():
        pickler(file, protocol=PROTOCOL).dump(value)
    return file.getvalue()


def check_size(what: str, size: int, max_bytes: int) -> None:
    """Raises:
    PickleFailed: `what` has more than `max_bytes` bytes.
    """
    if size > max_bytes:
        raise PickleFailed(
            what,
            f"it takes {size} bytes, more than the limit of {max_bytes}; write large data to a file, and pass its path",
        )


def explain_unpicklable(value: object, seen: tuple[int, ...] = ()) -> str:
    """The reason why `value` cannot be pickled, with the functions that lead to the cause; empty if it can be
    pickled."""
    try:
        dump_with(CodePickler, value)
    except Exception as exc:  # As above.
        seen = (*seen, id(value))
        for name, used in _closure_variables(value).items():
            if id(used) not in seen and (reason := explain_unpicklable(used, seen)):
                return f"{getattr(value, '__qualname__', value)} uses {name!r}: {reason}"
        return format_error(exc)
    return ""


def uses_unpicklable(value: object) -> bool:
    """Whether this is a function with a global or a closure variable that cannot be pickled."""
    return any(explain_unpicklable(used) for used in _closure_variables(value).values() if used is not value)


def _closure_variables(value: object) -> Mapping[str, object]:
    """The globals and closure variables that a function mentions."""
    if not isinstance(value, FunctionType):
        return {}
    try:
        used = inspect.getclosurevars(value)
    except ValueError:  # A variable of the closure has no value yet.
        return {}
    return {**used.globals, **used.nonlocals}


def format_error(exc: BaseException) -> str:
    """An error in one line, with its type."""
    # Locks, queues and values of `multiprocessing`, which processes of one pool inherit.
    hint = "; one of a multiprocessing.Manager() can be sent" if "through inheritance" in str(exc) else ""
    return f"{type(exc).__name__}: {exc}{hint}"


_definitions: "WeakKeyDictionary[object, bytes]" = WeakKeyDictionary()
"""The pickled definition of each function or class, from the first time that it was pickled."""


def _reduce_user_definition(value: Any) -> tuple[Any, ...]:
    """The instructions for `pickle` to create a function or class of a module beside the script again."""
    if value not in _definitions:
        try:
            _definitions[value] = _dump_definition(value)
        except Exception:  # It mentions an object that cannot be pickled. Then there is only the name.
            _definitions[value] = b""
    file = user_modules.modules[value.__module__.partition(".")[0]]
    return _user_definition, (value.__module__, value.__qualname__, file, _definitions[value])


@stored_as("meshflow.models.beside", "_made_again")
def _user_definition(module: str, name: str, file: str, definition: bytes) -> Any:
    top = module.partition(".")[0]
    if not definition or top in user_modules.modules or _is_from(top, file):
        return attrgetter(name)(import_module(module))
    return loads(definition)


def _is_from(top: str, file: str) -> bool:
    """Whether this process imports the module `top` from that file or folder."""
    try:
        spec = spec_of(sys.modules.get(top)) or find_spec(top)
    except (ImportError, ValueError):
        return False
    return spec is not None and file in (spec.origin, *(spec.submodule_search_locations or ()))
