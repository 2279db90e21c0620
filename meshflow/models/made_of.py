"""Describes code and values as a text that is the same in every process, and different after any change.

For a function of the user, this includes byte code, constants, defaults, closure, and the globals that it uses, with
the functions, classes and modules among these, and the modules that it imports itself. Installed packages are
represented by their names. The file and line of the code are ignored, and so are names, docstrings and annotations of
functions, unless some of the code reads them (`byte_code.py`).

Each function, class and module has its own description, and refers to others by numbers. So code that many tasks share
is examined only once, and circular references are possible.

Invariants:
1. Equal texts mean equal code and equal values. The opposite is not always true: in case of doubt, something counts as
   changed.
2. The order of a set, memory addresses, and the identity of texts make no difference.
3. Nothing is imported or executed for this. Objects that cannot be examined are represented by their type.
"""

import dis
import functools
import importlib.util
import io
import os
import pickletools
import sys
import sysconfig
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from importlib.machinery import EXTENSION_SUFFIXES
from operator import attrgetter
from pathlib import Path
from types import CodeType, FunctionType, GetSetDescriptorType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple, TypeVar

from meshflow.models import annotations, by_value, byte_code, shared_libraries
from meshflow.models.loaded_modules import file_of, places_of
from meshflow.models.payload import PROTOCOL, CodePickler
from meshflow.models.store_use import Keys
from meshflow.models.task import BaseTask

_DIGEST_BYTES = 24

_FINGERPRINT_DIGITS = 24
"""There may be a hundred thousand fingerprints, but each is compared with only one other."""

_MAX_BYTES = 64 * 1024 * 1024
"""The maximum size of a description. Only objects that contain the same thing again and again exceed it. Their second
description contains each thing once."""

_MESHFLOW = os.path.join(Path(__file__).parents[1], "")
_EXAMPLES = os.path.join(_MESHFLOW, "examples", "")
_INSTALLED = (f"{os.sep}site-packages{os.sep}", f"{os.sep}dist-packages{os.sep}")
_STANDARD = tuple({os.path.join(sysconfig.get_path(name), "") for name in ("stdlib", "platstdlib")})

_OF_A_CLASS = frozenset(
    (
        *("__dict__", "__weakref__", "__module__", "__doc__", "_abc_impl", "__firstlineno__", "__static_attributes__"),
        *("__annotate_func__", "__annotations_cache__", "__pydantic_core_schema__"),
    )
)
"""Attributes of a class that do not affect its behaviour, or that differ between processes."""

_MADE_OF_FIELDS = frozenset(("SchemaSerializer", "SchemaValidator", "ValidateCallWrapper"))
"""Objects that pydantic creates from the fields of a class, or from the annotations of a function. They contain
addresses and whole modules, so only the fields and annotations are described."""

_COMPILED_FUNCTIONS = frozenset(("builtin_function_or_method", "cython_function_or_method"))

_OF_A_MODULE = frozenset(
    (
        *("__builtins__", "__cached__", "__doc__", "__file__", "__loader__"),
        *("__name__", "__package__", "__path__", "__spec__"),
    )
)

_READS_ALL = frozenset(("eval", "exec", "globals", "vars"))
"""A function that mentions one of these may use any global of its module."""

_HEAP_TYPE = 1 << 9

_EXTENSIONS = tuple(EXTENSION_SUFFIXES)
"""The suffixes of compiled modules."""

_PLAIN = frozenset((str, bytes, int, float, bool, type(None), list, tuple, dict, set, frozenset, complex))


class Source(NamedTuple):
    """A module of the user that a function imports when it runs."""

    path: str
    what: str = ""
    """Empty: the module itself. `modules`: the modules that it may import by a text. `data`: the data files that it may
    read, also for the folder of a package. `texts`: docstrings and annotations of all other code. `names`: the names of
    its functions."""


_TEXTS, _NAMES = Source("", "texts"), Source("", "names")


_CODE = (FunctionType, type, ModuleType, CodeType, Source, functools._lru_cache_wrapper)
"""The types of objects that have their own descriptions."""


class _Told(NamedTuple):
    digest: bytes
    mentioned: tuple[object, ...]
    """Functions, classes and modules, in the order of their numbers in the description."""


class Teller:
    """Computes descriptions of values for comparison, and remembers those of their code."""

    def __init__(self) -> None:
        self._known: dict[int | Source, tuple[object, _Told]] = {}
        """Functions, classes and modules with their descriptions, by id. The object is kept, so that no other object
        gets its id."""
        self._code: dict[tuple[int | Source, ...], bytes] = {}
        """A digest of all code to which the functions, classes and modules with these keys lead."""
        self._pickler = _Pickler(_Bounded(), PROTOCOL)

    def tell(self, value: object) -> str:
        """A digest of this value and all code in it.

        Raises all exceptions of a user's `__reduce__`.
        """
        told = self._told(value)
        key = tuple(map(_key, told.mentioned))
        if key not in self._code:
            self._code[key] = self._all_of(told.mentioned)
        return blake2b(told.digest + self._code[key], digest_size=_DIGEST_BYTES).hexdigest()

    def _all_of(self, mentioned: Sequence[object]) -> bytes:
        whole = blake2b(digest_size=_DIGEST_BYTES)
        numbers: dict[int | Source, int] = {}
        ahead = [mentioned]
        for each in ahead:
            for value in each:
                if (key := _key(value)) not in numbers:
                    numbers[key] = len(numbers)
                    if key not in self._known:
                        self._known[key] = value, self._told(_parts(value))
                    told = self._known[key][1]
                    whole.update(told.digest)
                    ahead.append(told.mentioned)
                whole.update(numbers[key].to_bytes(4, "little"))
            whole.update(b"end.")
        for source, read in ((_TEXTS, byte_code.texts_of), (_NAMES, _name)):
            if source in numbers:
                whole.update(self._told([read(self._known[key][0]) for key in numbers]).digest)
        return whole.digest()

    def _told(self, value: object) -> _Told:
        try:
            return self._pickler.told(value)
        except Exception:  # A user's __reduce__ may raise anything.
            self._pickler = _Pickler(_Bounded(), PROTOCOL)
        try:
            return _RememberingPickler(_Bounded(), PROTOCOL).told(value)
        except Exception:  # As above.
            return _LenientPickler(_Bounded(), PROTOCOL).told(value)


def _key(value: object) -> "int | Source":
    return value if isinstance(value, Source) else id(value)


class _TooLarge(Exception):
    """The description takes too many bytes."""


class _Bounded(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() > _MAX_BYTES:
            raise _TooLarge
        return super().write(data)


def _mention(*_: object) -> object:
    raise AssertionError("this is not to be unpickled")


class _Pickler(CodePickler):
    """Writes a value with numbers in place of the user's functions, classes and modules, and names in place of other
    ones."""

    def __init__(self, file: io.BytesIO, protocol: int) -> None:
        super().__init__(file, protocol=protocol)
        self._file = file
        self._mentioned: dict[int | Source, object] = {}
        self._numbers: dict[int | Source, int] = {}
        # Otherwise, the result would depend on whether two equal texts are one object.
        self.fast = True

    def told(self, value: object) -> _Told:
        """The description of `value`, and the code that it uses. Raises all exceptions of a user's `__reduce__`."""
        self._file.seek(0)
        self._file.truncate()
        self._mentioned, self._numbers = {}, {}
        self.dump(value)
        data = self._file.getvalue()
        is_plain = self.fast and not any(each in data for each in _SETS)
        digest = blake2b(data, digest_size=_DIGEST_BYTES).digest() if is_plain else _ordered(data)
        return _Told(digest, tuple(self._mentioned.values()))

    def reducer_override(self, obj: object) -> Any:
        """The form in which `obj` is written. Called by `pickle`."""
        if obj is _mention:
            return NotImplemented
        if isinstance(obj, _CODE):
            return _mention, self._reference(obj)
        if type(obj).__name__ in _MADE_OF_FIELDS:
            return _mention, ()
        if isinstance(obj, TypeVar):  # cloudpickle gives it a name by chance.
            return _mention, (obj.__name__, obj.__bound__, obj.__constraints__)
        if type(obj).__name__ in _COMPILED_FUNCTIONS and (source := _compiled(obj)):
            return _mention, (*self._reference(source[0]), getattr(obj, "__name__", ""))
        return super().reducer_override(obj)

    def _reference(self, obj: object) -> tuple[object, ...]:
        if isinstance(obj, CodeType):
            return _code_parts(obj)
        if name := _installed_name(obj):
            return (name,)
        key = _key(obj)
        self._mentioned.setdefault(key, obj)
        return (self._numbers.setdefault(key, len(self._numbers)),)


class _RememberingPickler(_Pickler):
    """Describes values that contain themselves."""

    def __init__(self, file: io.BytesIO, protocol: int) -> None:
        super().__init__(file, protocol)
        self.fast = False

    def persistent_id(self, obj: object) -> object:
        """The replacement for `obj`. Called by `pickle`."""
        return self._reference(obj) if isinstance(obj, _CODE) else None


class _LenientPickler(_RememberingPickler):
    """Describes values that cannot be pickled, such as a lock or an open file."""

    def persistent_id(self, obj: object) -> object:
        """The replacement for `obj`. Called by `pickle`."""
        if type(obj) in _PLAIN or type(obj) in self.dispatch_table or hasattr(type(obj), "reduce_in_payload"):
            return None
        if isinstance(obj, _CODE):
            return self._reference(obj)
        try:
            obj.__reduce_ex__(PROTOCOL)
        except Exception:  # A user's __reduce__ may raise anything.
            return f"a {type(obj).__module__}.{type(obj).__qualname__}"
        return None


# --- functions, classes and modules ---


def _parts(value: object) -> object:
    """All parts of a function, class or module that affect its behaviour."""
    match value:
        case Source():
            return _source_parts(value)
        case ModuleType():
            content = sorted((name, each) for name, each in vars(value).items() if name not in _OF_A_MODULE)
            return "module", content, *_compiled(value)
        case type():
            return _class_parts(value)
        case FunctionType() if by_value.is_dispatching(value):
            registry: Mapping[type, object] = vars(value)["registry"]
            return "dispatching", list(registry.items())
        case FunctionType():
            return _function_parts(value)
        case functools._lru_cache_wrapper():
            return "cached", value.__wrapped__
    raise AssertionError(value)


def _class_parts(cls: type) -> object:
    own = (GetSetDescriptorType, MemberDescriptorType)
    content = [(name, each) for name, each in sorted(vars(cls).items()) if name not in _OF_A_CLASS]
    if annotations.ARE_LAZY and "__annotations__" not in vars(cls):
        content.append(("__annotations__", annotations.own(cls)))
    # A library with its own kind of classes may use their docstrings, for example as a prompt.
    doc = None if type(cls).__module__ in sys.stdlib_module_names else cls.__doc__
    told = [each for each in content if not isinstance(each[1], own)]
    return cls.__qualname__, type(cls), cls.__bases__, told, doc, *_compiled(cls)


def _compiled(value: object) -> list[Source]:
    """The file of the user's own extension module that `value` is, or that contains it; empty if there is none."""
    name = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", None)
    file = file_of(sys.modules.get(name or ""))
    return [Source(file)] if file.endswith(_EXTENSIONS) and not _is_installed(file) else []


def _function_parts(function: FunctionType) -> object:
    closure = []
    for cell in function.__closure__ or ():
        try:
            closure.append(cell.cell_contents)
        except ValueError:  # It is empty.
            closure.append(_mention)
    attributes = sorted(vars(function).items())
    # A function from an installed decorator may use the annotations.
    texts = byte_code.texts_of(function) if _is_installed(function.__code__.co_filename) else None
    return (
        *(_code_parts(function.__code__), function.__defaults__, function.__kwdefaults__, closure, attributes),
        *(texts, _used(function)),
    )


def _code_parts(code: CodeType) -> tuple[object, ...]:
    told, constants = byte_code.parts(code)
    return *told, [_code_parts(each) if isinstance(each, CodeType) else each for each in constants]


def _name(value: object) -> object:
    return getattr(value, "__qualname__", None)


def _used(function: FunctionType) -> list[tuple[str, object]]:
    """The globals that a function mentions, by name. If it only uses attributes of a module of the user, these are
    returned instead of the module."""
    namespace = function.__globals__
    found: dict[str, object] = {}
    for name, attributes in _mentions(function.__code__):
        if name in _READS_ALL and name not in namespace:
            found |= {each: value for each, value in namespace.items() if each not in _OF_A_MODULE}
        if name not in namespace or name in _OF_A_MODULE:
            continue
        value, path = namespace[name], name
        for attribute in attributes:
            if not isinstance(value, ModuleType) or _installed_name(value) or attribute not in vars(value):
                break
            value, path = vars(value)[attribute], f"{path}.{attribute}"
        found[path] = value
    if byte_code.reads_texts(function.__code__):
        found["texts"] = _TEXTS
        found["__doc__"] = namespace.get("__doc__")
    if byte_code.reads_names(function.__code__):
        found["names"] = _NAMES
    file = namespace.get("__file__")
    found |= _imported(function.__code__, file if isinstance(file, str) else "")
    return sorted(found.items(), key=lambda each: each[0])


@functools.lru_cache(maxsize=1024)
def _mentions(code: CodeType) -> tuple[tuple[str, list[str]], ...]:
    """The names of globals in the code. Each comes with the chain of attributes that the code reads from it."""
    return tuple(_mentioned(code))


def _mentioned(code: CodeType) -> Iterator[tuple[str, list[str]]]:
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
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _mentioned(each)


# --- modules that functions import ---


def _imported(code: CodeType, file: str) -> dict[str, Source]:
    """The modules of the user that this code imports when it runs. `file` contains the code; empty: the code is in no
    file."""
    found: dict[str, Source] = {}
    for level, name in _imports(code):
        parts = name.split(".") if name else []
        for count in range(not level, len(parts) + 1):
            path = _path_of(level, parts[:count], file)
            if path and not _is_installed(path):
                found[f"import {'.' * level}{'.'.join(parts[:count])}"] = Source(path)
    if file and not _is_installed(file):
        from meshflow.models import looked_up  # Programs without a run need not wait for it.

        found["data"] = Source(looked_up.place_of(file)[1] or os.path.abspath(file), "data")
        found |= {f"run {os.path.basename(path)}": Source(path) for path in looked_up.scripts(code, file)}
        if looked_up.finds_modules(code):
            found["modules"] = Source(file, "modules")
    return found


def _imports(code: CodeType) -> Iterator[tuple[int, str]]:
    """Each import in the code: the number of levels up, and the name. Names that are imported from a module are
    included, because they may be modules, too."""
    if dis.opmap["IMPORT_NAME"] in code.co_code[::2]:
        before: list[Any] = [0, None]
        for instruction in dis.get_instructions(code):
            if instruction.opname == "IMPORT_NAME":
                level, wanted = before
                yield level, instruction.argval
                yield from ((level, f"{instruction.argval}.{each}".strip(".")) for each in wanted or () if each != "*")
            if instruction.opname not in ("EXTENDED_ARG", "CACHE"):
                before = [before[-1], instruction.argval]
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _imports(each)


def _path_of(level: int, parts: Sequence[str], file: str) -> str:
    """The file of a module that is imported in `file`; empty if there is none."""
    if parts and not level and parts[0] in sys.stdlib_module_names:
        return ""
    folder = os.path.dirname(os.path.abspath(file)) if file else ""
    folders = [os.path.join(folder, *[os.pardir] * (level - 1))] if folder else []
    while not level and os.path.isfile(os.path.join(folders[-1], "__init__.py")) if folders else False:
        folders.append(os.path.dirname(folders[-1]))
    for each in folders:
        beside = os.path.join(each, *parts)
        for path in (f"{beside}.py", os.path.join(beside, "__init__.py"), *(beside + each for each in _EXTENSIONS)):
            if os.path.isfile(path):
                return os.path.normpath(path)
    name = ".".join(parts)
    if not level and len(parts) == 1 and name not in sys.modules:
        with suppress(ImportError, ValueError):
            spec = importlib.util.find_spec(name)
            return (spec.origin or "") if spec is not None and spec.has_location else ""
    return "" if level else file_of(sys.modules.get(name))


def _source_parts(source: Source) -> object:
    from meshflow.models import looked_up  # As above.

    if source.what == "modules":
        return [Source(path) for path in looked_up.modules_beside(source.path)]
    if source.what == "data":
        return looked_up.data_files(source.path)
    if source.what in ("texts", "names"):
        return source.what
    data = Path(source.path).read_bytes()
    if source.path.endswith(".py"):
        with suppress(SyntaxError, ValueError):
            code = byte_code.of_source(data)
            return _code_parts(code), sorted(_imported(code, source.path).items())
    libraries = shared_libraries.needed(source.path) if data.startswith(shared_libraries.MAGIC) else []
    return (data, [Source(path) for path in libraries]) if libraries else data


# --- what is installed ---


def _installed_name(value: object) -> str:
    """The name under which everybody can import a function, class or module; empty if it is the user's own."""
    if isinstance(value, ModuleType):
        return value.__name__ if _is_installed_module(value) else ""
    module = sys.modules.get(getattr(value, "__module__", None) or "")
    if module is None or not _is_installed_module(module):
        return ""
    name: str = getattr(value, "__qualname__", "")
    is_there = isinstance(value, type) and not value.__flags__ & _HEAP_TYPE
    with suppress(AttributeError):
        is_there = is_there or attrgetter(name)(module) is value
    return f"{module.__name__}.{name}" if is_there else ""


def _is_installed_module(module: ModuleType) -> bool:
    if places := places_of(module):
        return _is_installed(places[0])
    return module.__name__ != "__main__" and (
        sys.modules.get(module.__name__) is module
        or (type(module) is not ModuleType and bool(by_value.reduce_module(module)))
    )


@functools.cache
def _is_installed(path: str) -> bool:
    if path.startswith(_MESHFLOW):
        return not path.startswith(_EXAMPLES)
    return path.startswith(_STANDARD) or any(folder in path for folder in _INSTALLED)


# --- sets ---


_SETS = (b"\x8f", b"\x91")
"""The operations of a pickle that create a set, and a frozenset. Other bytes may look like them, which does no harm."""

_COMPLETE = frozenset(
    (
        *("SHORT_BINUNICODE", "BINUNICODE", "BINUNICODE8", "SHORT_BINBYTES", "BINBYTES", "BINBYTES8", "STACK_GLOBAL"),
        *("TUPLE", "TUPLE1", "TUPLE2", "TUPLE3", "FROZENSET"),
    )
)
"""Operations after which nothing more is added to an object."""


def _ordered(data: bytes) -> bytes:
    """A digest of a pickle that does not depend on the order of elements in sets."""
    stack: list[bytes | None] = []
    """None is a mark."""
    memo: list[bytes | None] = []
    changeable_count = 0
    last = ""
    for operation, argument, _ in pickletools.genops(data):
        name, before = operation.name, operation.stack_before
        if name in ("PROTO", "FRAME", "STOP"):
            continue
        if name == "MEMOIZE":
            # Objects that will still be filled have a number. Equal texts count as the same object.
            changeable_count += last not in _COMPLETE
            memo.append(stack[-1] if last in _COMPLETE else _joined(f"again {changeable_count}", ()))
            continue
        last = name
        if name in ("BINGET", "LONG_BINGET"):
            assert isinstance(argument, int)
            stack.append(memo[argument])
            continue
        if name == "MARK":
            stack.append(None)
            continue
        if pickletools.markobject in before:
            place = len(stack) - 1 - stack[::-1].index(None)
            parts = stack[place + 1 :]
            del stack[place:]
            if name in ("ADDITEMS", "FROZENSET"):
                parts.sort(key=lambda part: part or b"")
            count = before.index(pickletools.markobject)
        else:
            parts, count = [], len(before)
        parts = [*stack[len(stack) - count :], *parts]
        del stack[len(stack) - count :]
        if operation.stack_after:
            stack.append(_joined(f"{name} {argument!r}", parts))
    return _joined("", stack)


def _joined(what: str, parts: Sequence[bytes | None]) -> bytes:
    whole = blake2b(what.encode("utf-8", "backslashreplace"), digest_size=_DIGEST_BYTES)
    for part in parts:
        whole.update(part or b"")
    return whole.digest()


# --- tasks ---


_OF_ONE_TASK = ("_name", "_job_options")
"""Attributes that may differ between tasks, and do not count as their content."""


def described(tasks: Sequence[BaseTask]) -> tuple[list[str], list[Keys]]:
    """A description of each task, without its name, its options and its inputs (empty if it cannot be computed); and
    the keys that each task may use in the data store."""
    teller = Teller()
    known: dict[tuple[object, ...], tuple[str, Keys]] = {}
    found = []
    for task in tasks:
        # Tasks with the same objects have the same description.
        content = vars(task)
        key = (type(task), *content, *[id(value) for name, value in content.items() if name not in _OF_ONE_TASK])
        if key not in known:
            try:
                text = teller.tell((type(task), list(task.made_of().items())))[:_FINGERPRINT_DIGITS]
            except Exception:  # A user's __reduce__ may raise anything.
                text = ""
            known[key] = text, task.store_keys
        found.append(known[key])
    return [text for text, _ in found], [keys for _, keys in found]
