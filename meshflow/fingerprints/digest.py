"""Describes code and values by a digest that is the same in every process, and different after any change.

For a function of the user, this includes byte code, constants, defaults, closure, and the globals that it uses, with
the functions, classes and modules among these. Installed packages are represented by their names. The file and line of
the code are ignored, and so are names, docstrings and annotations of functions, unless some of the code reads them
(`interpreter/byte_code.py`). What code imports, opens or starts when it runs is not described, but observed
(`dependencies/`).

Each function, class, module and global is a *part* with its own description, and refers to others by numbers. So code
that many tasks share is examined only once, and circular references are possible.

Invariants:
1. Equal digests mean equal code and equal values. The opposite is not always true: in case of doubt, something counts
   as changed.
2. The order of a set, memory addresses, and the identity of objects make no difference.
3. Nothing but lazy imports is imported or executed for this. An object that cannot be examined is represented by its
   type, and by the file of the module that contains it.
"""

import dis
import functools
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import chain
from operator import attrgetter
from pathlib import Path
from pickle import PickleBuffer
from types import CodeType, FunctionType, GetSetDescriptorType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple, TypeGuard, TypeVar

from meshflow.hashes import blake2b
from meshflow.interpreter import annotations, byte_code, lazy_imports
from meshflow.interpreter.loaded_modules import file_of, module_paths
from meshflow.moved import stored_as
from meshflow.pickling import arrays, module_variables, random_streams, reducers, run_data
from meshflow.pickling.pickler import PROTOCOL, CodePickler
from meshflow.sources import shared_libraries

_DIGEST_BYTES = 24

_MAX_BYTES = 256 * 1024 * 1024
"""The maximum size of a description, without its large arrays and texts. Only objects that contain the same thing again
and again exceed it. Their second description contains each thing once."""
_FRAME_BYTES = 128 * 1024
"""Pickle writes only large objects in longer pieces."""
_KEYED_BYTES = 32 * 1024 * 1024
"""While a workflow is packed, larger data counts by its key, which is computed once for all tasks. Smaller data has the
digests that stores of earlier formats contain."""

_MESHFLOW = os.path.join(Path(__file__).parents[1], "")
_EXAMPLES = os.path.join(_MESHFLOW, "examples", "")
_INSTALLED = (f"{os.sep}site-packages{os.sep}", f"{os.sep}dist-packages{os.sep}")
_LIBRARY = os.path.dirname(os.__file__)
_STANDARD = os.path.join(_LIBRARY, ""), os.path.join(sys.exec_prefix, sys.platlibdir, os.path.basename(_LIBRARY), "")
"""The paths `stdlib` and `platstdlib` of `sysconfig`, whose data would take memory in each task process."""

_IGNORED_CLASS_ATTRIBUTES = frozenset(
    (
        *("__dict__", "__weakref__", "__module__", "__doc__", "_abc_impl", "__firstlineno__", "__static_attributes__"),
        *("__annotate_func__", "__annotations_cache__", "__pydantic_core_schema__", "__pydantic_parent_namespace__"),
        *("__pydantic_setattr_handlers__", "__slotnames__", "__signature__"),
    )
)
"""Attributes of a class that do not affect its behaviour, or that differ between processes."""

_PYDANTIC_GENERATED = frozenset(("SchemaSerializer", "SchemaValidator", "ValidateCallWrapper"))
"""Objects that pydantic creates from the fields of a class, or from the annotations of a function. They contain
addresses and whole modules, so only the fields and annotations are described."""

_COMPILED_FUNCTIONS = frozenset(("builtin_function_or_method", "cython_function_or_method"))

_IGNORED_MODULE_ATTRIBUTES = frozenset(
    (
        *("__builtins__", "__cached__", "__doc__", "__loader__", "__warningregistry__"),
        *("__name__", "__package__", "__path__", "__spec__"),
    )
)

_DYNAMIC_LOOKUPS = frozenset(("eval", "exec", "globals", "vars"))
"""A function that mentions one of these may use any global of its module."""

_HEAP_TYPE = 1 << 9

_EXTENSIONS = tuple(EXTENSION_SUFFIXES)
"""The suffixes of compiled modules."""

_PLAIN = frozenset((str, bytes, int, float, bool, type(None), list, tuple, dict, complex, PickleBuffer))

_SETS = (b"\x8f", b"\x91")
"""The operations of a pickle that create a set, and a frozenset. Other bytes may look like them, which does no harm."""


class _Part:
    """Something that has its own description, although it is no function, class or module."""

    __slots__ = ("file", "key", "module", "name", "value")

    def __init__(self, key: object, name: str = "", file: str = "", value: object = None, module: str = "") -> None:
        """`key` is equal for equal parts. Without a `name`, this is the content of a compiled `file`. A global variable
        has the name of its `module`."""
        self.key, self.name, self.file, self.value = key, name, file, value
        self.module = module


_TEXTS, _NAMES = _Part("texts", "texts", value="texts"), _Part("names", "names", value="names")
"""The docstrings and annotations of all other parts, and their names."""
_SUBCLASSES = _Part("subclasses", "subclasses", value="subclasses")
"""The subclasses of all classes among the other parts."""

_PARTS = (FunctionType, type, ModuleType, CodeType, _Part, functools._lru_cache_wrapper)


class _Description(NamedTuple):
    digest: bytes
    parts: tuple[object, ...]
    """Those to which it refers, in the order of their numbers."""
    is_complete: bool = True
    """Whether all its objects could be examined."""


def digest_of(value: object) -> str:
    """As `Describer.digest`."""
    return Describer().digest(value)


class Describer:
    """Computes digests of values, and remembers the descriptions of their parts."""

    def __init__(self) -> None:
        self._descriptions: dict[object, tuple[object, _Description]] = {}
        """Parts with their descriptions, by key. The part is kept, so that no other object gets its id."""
        self._closures: dict[tuple[object, ...], tuple[bytes, Sequence[object]]] = {}
        """The digest and the keys of all parts to which the parts with these keys lead."""
        self._pickler = _Pickler()

    def digest(self, value: object) -> str:
        """A digest of this value and all code in it.

        Raises all exceptions of a user's `__reduce__`.
        """
        description = self._describe(value)
        return blake2b(description.digest + self._closure(description.parts)[0], digest_size=_DIGEST_BYTES).hexdigest()

    def outline(self, value: object) -> tuple[bytes, list[tuple[str, bytes]]]:
        """A digest of the value without its parts, and of each part by a name for users. Raises as `digest`."""
        description = self._describe(value)
        parts = (self._descriptions[key] for key in self._closure(description.parts)[1])
        return description.digest, [(_label(part), own.digest) for part, own in parts]

    def _closure(self, parts: Sequence[object]) -> tuple[bytes, Sequence[object]]:
        first = tuple(map(_key, parts))
        if first in self._closures:
            return self._closures[first]
        combined = blake2b(digest_size=_DIGEST_BYTES)
        numbers: dict[object, int] = {}
        worklist = [[*parts]]
        for each in worklist:
            for part in each:
                if (key := _key(part)) not in numbers:
                    numbers[key] = len(numbers)
                    if key not in self._descriptions:
                        self._descriptions[key] = part, self._describe_part(part)
                    description = self._descriptions[key][1]
                    combined.update(description.digest)
                    worklist.append([*description.parts])
                combined.update(numbers[key].to_bytes(4, "little"))
            combined.update(b"end.")
            if each is worklist[-1] and _SUBCLASSES.key in numbers:
                classes = [part for key in numbers if isinstance(part := self._descriptions[key][0], type)]
                subclasses: Iterator[type] = chain.from_iterable(map(type.__subclasses__, classes))
                new: list[object] = [one for one in subclasses if id(one) not in numbers]
                if new:
                    worklist.append(new)
        for part, read in ((_TEXTS, byte_code.documentation_of), (_NAMES, _name)):
            if part.key in numbers:
                known = (self._descriptions[key][0] for key in numbers)
                combined.update(self._describe([read(each) for each in known if not isinstance(each, _Part)]).digest)
        self._closures[first] = combined.digest(), list(numbers)
        return self._closures[first]

    def _describe_part(self, part: object) -> _Description:
        description = self._describe(_content(part))
        if description.is_complete:
            return description
        file = _file(part)
        if _is_library_object(part):
            # Tasks get such an object from the import of its module, and its insides differ between processes.
            file = file_of(module_variables.own_module_of(part.value)) or file
            description = self._describe(type(part.value))
        with suppress(OSError):
            return description._replace(digest=description.digest + byte_code.digest_of_source(Path(file).read_bytes()))
        return description

    def _describe(self, value: object) -> _Description:
        try:
            description = self._pickler.describe(value)
            return _SortingPickler().describe(value) if self._pickler.may_have_sets else description
        except Exception:  # A user's __reduce__ may raise anything.
            self._pickler = _Pickler()
        try:
            return _MemoizingPickler().describe(value)
        except Exception:  # As above.
            lenient = _LenientPickler()
            return lenient.describe(value)._replace(is_complete=lenient.is_complete)


def _key(part: object) -> object:
    return part.key if isinstance(part, _Part) else id(part)


def _is_library_object(part: object) -> TypeGuard[_Part]:
    """Whether a part is a variable with an instance of an installed class."""
    return isinstance(part, _Part) and type(part.value) not in _PLAIN and bool(_installed_name(type(part.value)))


class _TooLarge(Exception):
    """The description takes too many bytes."""


class _Digest:
    """A file that keeps only the digest of its content."""

    def __init__(self) -> None:
        self.hash = blake2b(digest_size=_DIGEST_BYTES)
        self.remaining_bytes = _MAX_BYTES
        self.may_have_sets = False

    def write(self, data: bytes) -> None:
        if len(data) > _KEYED_BYTES and (collected := run_data.current.get()):
            data = collected.key_of(data).encode().ljust(_FRAME_BYTES)
        self.hash.update(data)
        self.may_have_sets = self.may_have_sets or _SETS[0] in data or _SETS[1] in data
        self.remaining_bytes -= min(len(data), _FRAME_BYTES)
        if self.remaining_bytes < 0:
            raise _TooLarge

    def add(self, buffer: PickleBuffer) -> None:
        raw = buffer.raw()
        self.hash.update(raw.nbytes.to_bytes(8, "little"))
        collected = run_data.current.get() if raw.nbytes > _KEYED_BYTES else None
        self.hash.update(raw if collected is None else collected.key_of(raw).encode())


@stored_as("meshflow.models.description", "_mention")
def _token(*_: object) -> object:
    raise AssertionError("this is not to be unpickled")


class _Pickler(CodePickler):
    """Writes a value with numbers in place of its parts, and names in place of installed code."""

    def __init__(self) -> None:
        self._file = _Digest()
        super().__init__(self._file, protocol=PROTOCOL, buffer_callback=self._file.add)
        self._parts: dict[object, object] = {}
        self._numbers: dict[object, int] = {}
        # Otherwise, the result would depend on whether two equal texts are one object.
        self.fast = True

    @property
    def may_have_sets(self) -> bool:
        """Whether the last description may depend on the order of a set."""
        return self._file.may_have_sets

    def describe(self, value: object) -> _Description:
        """Raises all exceptions of a user's `__reduce__`."""
        _Digest.__init__(self._file)
        self._parts, self._numbers = {}, {}
        self.dump(value)
        return _Description(self._file.hash.digest(), tuple(self._parts.values()))

    def reducer_override(self, obj: object) -> Any:
        """The form in which `obj` is written. Called by `pickle`."""
        if obj is _token:
            return NotImplemented
        if isinstance(obj, _PARTS):
            return _token, self._reference(obj)
        if (substitute := _substitute(obj)) is not None:
            return _token, substitute
        return arrays.reduce_array(obj) or super().reducer_override(obj)

    def _reference(self, obj: object) -> tuple[object, ...]:
        if isinstance(obj, CodeType):
            return _code_content(obj)
        if name := _installed_name(obj):
            return (name,)
        key = _key(obj)
        self._parts.setdefault(key, obj)
        return (self._numbers.setdefault(key, len(self._numbers)),)


class _SortingPickler(_Pickler):
    """Describes values with sets. It is slower, because it is asked about every object."""

    def persistent_id(self, obj: object) -> object:
        """The replacement for `obj`. Called by `pickle`."""
        if not isinstance(obj, set | frozenset):
            return None
        kinds = set(map(type, obj))
        # A sole element needs no rank, which could not be computed if the element contains the set.
        ordered = sorted(obj) if len(obj) == 1 or kinds in ({str}, {int}) else sorted(obj, key=self._rank)
        return type(obj), ordered, getattr(obj, "__dict__", None)

    def _rank(self, element: object) -> tuple[bytes, list[str]]:
        description = type(self)().describe(element)
        return description.digest, list(map(_label, description.parts))


class _MemoizingPickler(_SortingPickler):
    """Describes values that contain themselves."""

    def __init__(self) -> None:
        super().__init__()
        self.fast = False
        self._file.remaining_bytes = sys.maxsize

    def describe(self, value: object) -> _Description:
        """As `_Pickler.describe`, but only once."""
        self.dump(value)
        return _Description(self._file.hash.digest(), tuple(self._parts.values()))

    def persistent_id(self, obj: object) -> object:
        """The replacement for `obj`. Called by `pickle`."""
        if type(obj) is str:  # A new object each time, to which the pickle does not refer again.
            return bytearray(obj.encode("utf-8", "surrogatepass"))
        return self._reference(obj) if isinstance(obj, _PARTS) else super().persistent_id(obj)


class _LenientPickler(_MemoizingPickler):
    """Describes values that cannot be pickled, such as a lock or an open file."""

    is_complete = True

    def persistent_id(self, obj: object) -> object:
        """The replacement for `obj`. Called by `pickle`."""
        found = super().persistent_id(obj)
        kind = type(obj)
        if found is not None or kind in _PLAIN or kind in self.dispatch_table or hasattr(kind, "reduce_in_payload"):
            return found
        try:
            _ = _substitute(obj) or obj.__reduce_ex__(PROTOCOL)
        except Exception:  # A user's __reduce__ may raise anything.
            self.is_complete &= kind.__module__ == "_thread"  # All locks are alike.
            return f"a {kind.__module__}.{kind.__qualname__}"
        return None


def _substitute(obj: Any) -> tuple[object, ...] | None:
    """What describes an object whose pickle contains random ids, addresses or compiled code; None for all others."""
    kind = type(obj)
    if kind.__name__ in _PYDANTIC_GENERATED:
        return ()
    if kind.__name__ == "Decorator" and kind.__module__.startswith("pydantic."):
        return obj.cls_var_name, obj.func, obj.info
    if kind is TypeVar:
        return obj.__name__, obj.__bound__, obj.__constraints__
    if kind.__name__ in _COMPILED_FUNCTIONS and (file := _extension_parts(obj)):
        return file[0], getattr(obj, "__name__", "")
    if str(kind.__module__).startswith("numba.") and hasattr(obj, "py_func"):
        signatures = [] if getattr(obj, "_can_compile", True) else list(map(str, obj.signatures))
        return kind, obj.py_func, repr(getattr(obj, "targetoptions", "")), repr(getattr(obj, "locals", "")), signatures
    if str(kind.__module__).startswith("sqlalchemy."):
        from meshflow.fingerprints import sqlalchemy_objects  # Few programs need it.

        return sqlalchemy_objects.substitute(obj)
    if kind.__name__ == "Tensor" and kind.__module__ == "torch":
        with suppress(TypeError, RuntimeError):  # NumPy lacks its type or layout.
            return kind, obj.detach().cpu().numpy(), obj.requires_grad, str(obj.device)
    return None


# --- functions, classes and modules ---


def _content(value: object) -> object:
    """Everything in a part that affects its behaviour."""
    match value:
        case _Part(name=""):
            data = Path(value.file).read_bytes()
            return data, [_Part(path, file=path) for path in shared_libraries.needed_libraries(value.file)]
        case _Part():
            return value.value
        case ModuleType():
            return "module", _globals(vars(value), sorted(vars(value))), *_extension_parts(value)
        case type():
            return _class_content(value)
        case FunctionType() if reducers.is_dispatching(value):
            registry: Mapping[type, object] = vars(value)["registry"]
            return "dispatching", list(registry.items())
        case FunctionType():
            return _function_content(value)
        case functools._lru_cache_wrapper():
            return "cached", value.__wrapped__
    raise AssertionError(value)


def _class_content(cls: type) -> object:
    own = (GetSetDescriptorType, MemberDescriptorType)
    content = [(name, each) for name, each in sorted(vars(cls).items()) if name not in _IGNORED_CLASS_ATTRIBUTES]
    if annotations.ARE_LAZY and "__annotations__" not in vars(cls):
        content.append(("__annotations__", annotations.own_annotations(cls)))
    # A library with its own kind of classes may use their docstrings, for example as a prompt.
    doc = None if type(cls).__module__ in sys.stdlib_module_names else cls.__doc__
    content = [each for each in content if not isinstance(each[1], own)]
    return cls.__qualname__, type(cls), cls.__bases__, content, doc, *_extension_parts(cls)


def _extension_parts(value: object) -> list[_Part]:
    """The file of the user's own extension module that `value` is, or that contains it; empty if there is none."""
    name = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", None)
    file = file_of(sys.modules.get(name or ""))
    return [_Part(file, file=file)] if file.endswith(_EXTENSIONS) and not _is_installed(file) else []


def _function_content(function: FunctionType) -> object:
    closure = []
    for cell in function.__closure__ or ():
        try:
            closure.append(cell.cell_contents)
        except ValueError:  # It is empty.
            closure.append(_token)
    attributes = sorted(vars(function).items())
    # A function from an installed decorator may use the annotations.
    texts = byte_code.documentation_of(function) if _is_installed(function.__code__.co_filename) else None
    return (
        *(_code_content(function.__code__), function.__defaults__, function.__kwdefaults__, closure, attributes),
        *(texts, _used_globals(function)),
    )


def _code_content(code: CodeType) -> tuple[object, ...]:
    own, constants = byte_code.parts(code)
    return *own, [_code_content(each) if isinstance(each, CodeType) else each for each in constants]


def _name(value: object) -> object:
    return getattr(value, "__qualname__", None)


def _file(part: object) -> str:
    """The file in which the user has defined a part; empty if it is unknown."""
    match part:
        case _Part():
            return part.file
        case FunctionType():
            return part.__code__.co_filename
        case ModuleType():
            return file_of(part)
    return file_of(sys.modules.get(getattr(part, "__module__", None) or ""))


def _label(part: object) -> str:
    """`scaled in calibration.py`."""
    name = part.name if isinstance(part, _Part) else _name(part)
    return " in ".join(str(each) for each in (name, os.path.basename(_file(part))) if each)


def _used_globals(function: FunctionType) -> list[object]:
    """The globals that a function mentions. If it only uses attributes of a module of the user, these are returned
    instead of the module."""
    found: list[object] = [*_globals(function.__globals__, byte_code.query_variables(function.__code__))]
    for name, attributes in _global_references(function.__code__):
        namespace = function.__globals__
        if name in _DYNAMIC_LOOKUPS and name not in namespace:
            found += _globals(namespace, sorted(namespace))
        for attribute in attributes:
            lazy_imports.resolve(namespace, [name])
            value = namespace.get(name)
            if not isinstance(value, ModuleType) or _installed_name(value) or attribute not in vars(value):
                break
            namespace, name = vars(value), attribute
        found += _globals(namespace, [name])
    if byte_code.mentions(function.__code__, frozenset(["__subclasses__"])):
        found.append(_SUBCLASSES)
    if byte_code.reads_documentation(function.__code__):
        found += [_TEXTS, function.__globals__.get("__doc__")]
    return [*found, _NAMES] if byte_code.reads_names(function.__code__) else found


def _stable_value(value: object) -> object:
    """What counts of a global whose state does not reach the task."""
    if random_streams.is_unseeded(value):
        return "no seed"
    if type(value) is lazy_imports.PLACEHOLDER:  # Its import has failed.
        return repr(value)
    return value if isinstance(value, _PARTS) else module_variables.library_reference(value) or value


def _globals(namespace: dict[str, object], names: Sequence[str]) -> list[tuple[str, object]]:
    lazy_imports.resolve(namespace, names)
    file = str(namespace.get("__file__") or "")
    module = str(namespace.get("__name__") or "")
    values = [(name, namespace[name]) for name in names if name in namespace and name not in _IGNORED_MODULE_ATTRIBUTES]
    values = [(name, _stable_value(value)) for name, value in values]
    return [
        (name, value if isinstance(value, _PARTS) else _Part((id(namespace), name), name, file, value, module))
        for name, value in values
    ]


@functools.lru_cache(maxsize=1024)
def _global_references(code: CodeType) -> tuple[tuple[str, list[str]], ...]:
    """The names of globals in the code. Each comes with the chain of attributes that the code reads from it."""
    return tuple(each for part in byte_code.nested(code) for each in _scan_global_references(part))


def _scan_global_references(code: CodeType) -> Iterator[tuple[str, list[str]]]:
    name, attributes = "", list[str]()
    for instruction in dis.get_instructions(code):
        if name and instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            attributes.append(instruction.argval)
            continue
        if name and instruction.opname not in ("EXTENDED_ARG", "CACHE"):
            yield name, attributes
            name, attributes = "", []
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME", "STORE_GLOBAL", "DELETE_GLOBAL"):
            name = instruction.argval


# --- what is installed ---


def _installed_name(value: object) -> str:
    """The name under which everybody can import a function, class or module; empty if it is the user's own."""
    if isinstance(value, ModuleType):
        return value.__name__ if _is_installed_module(value) else ""
    module = sys.modules.get(getattr(value, "__module__", None) or "")
    if module is None or not _is_installed_module(module):
        return ""
    name: str = getattr(value, "__qualname__", "")
    exists = isinstance(value, type) and not value.__flags__ & _HEAP_TYPE
    with suppress(AttributeError):
        exists = exists or attrgetter(name)(module) is value
    return f"{module.__name__}.{name}" if exists else ""


def _is_installed_module(module: ModuleType) -> bool:
    if places := module_paths(module):
        return _is_installed(places[0])
    return module.__name__ != "__main__" and (
        sys.modules.get(module.__name__) is module
        or (type(module) is not ModuleType and bool(reducers.reduce_module(module)))
    )


@functools.cache
def _is_installed(path: str) -> bool:
    if path.startswith(_MESHFLOW):
        return not path.startswith(_EXAMPLES)
    return path.startswith(_STANDARD) or any(folder in path for folder in _INSTALLED)
