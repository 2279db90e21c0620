"""Tells whether this process has packages with compiled code, which may open files unseen."""

import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import islice

from meshflow.interpreter.loaded_modules import file_of, is_installed

_HARMLESS = frozenset(
    (
        "meshflow",
        "numpy",
        "msgspec",
        "msgpack",
        "zmq",
        "pyzmq",
        "yaml",
        "pydantic_core",
        "numba",
        "llvmlite",
        "markupsafe",
    )
)
"""Packages whose compiled code opens no files of the user."""
_OBSERVED = frozenset(
    (
        *("pandas", "scipy", "matplotlib", "sklearn", "skimage", "statsmodels", "astropy", "Bio", "PIL", "shapely"),
        *("h5py", "pyarrow", "polars", "torch", "jaxlib", "sqlalchemy", "bson", "pymongo", "psutil", "regex"),
    )
)
"""Further packages that open no files, or whose usual readers pass each path through functions that are observed."""
_PARSERS = frozenset(("dotenv", "hydra", "omegaconf", "pydantic", "pydantic_settings", "ruamel", "toml", "tomli"))
"""Those of settings, which only return the paths in them."""
_EXTENSION = re.compile(
    rb"(?:-packages/(\w+)\S*|/(?!lib-dynload/|\w+-packages/)[^/\s]+/\w+)\.(?:cpython-[\w-]+|abi3)\.so$", re.M
)


class CompiledPackages:
    """Checks again only after the import of another package."""

    def __init__(self) -> None:
        self._count = 0
        self._ignored = {*sys.stdlib_module_names, *_HARMLESS}
        self._are_loaded = False

    def set_baseline(self) -> None:
        """The modules so far are those of MeshFlow."""
        self._count = len(sys.modules)

    def are_loaded(self) -> bool:
        """Whether there is one."""
        if not self._are_loaded and self._count != len(sys.modules):
            names = list(islice(reversed(sys.modules), max(0, len(sys.modules) - self._count)))
            self._count = len(sys.modules)
            files = (file_of(sys.modules.get(name)) for name in names if name.partition(".")[0] not in self._ignored)
            if any(file and (is_installed(file) or not file.endswith(".py")) for file in files):  # A check takes 2 ms.
                self._are_loaded = not _loaded_packages(self._count) <= _HARMLESS
        return self._are_loaded

    def readers(self) -> frozenset[str]:
        """The loaded packages that may open files whose paths the observer never sees."""
        return _loaded_packages(len(sys.modules)) - _HARMLESS - _OBSERVED if self.are_loaded() else frozenset()


def may_read_unobserved(packages: Iterable[str]) -> bool:
    """Whether one of these installed packages may be a compiled reader, or may pass a path to one."""
    return bool({*packages} - _HARMLESS - _OBSERVED - _PARSERS)


@lru_cache(maxsize=1)
def _loaded_packages(_module_count: int) -> frozenset[str]:
    """Those with extension modules. `_duckdb` stands for `duckdb`, and an empty name for the user's own."""
    with suppress(OSError), open("/proc/self/maps", "rb") as maps:
        return frozenset(top.decode().removeprefix("_") for top in _EXTENSION.findall(maps.read()))
    return frozenset()
