"""Which extras are installed, without loading them, and the commands that install the others."""

import functools
import sys
from collections.abc import Iterable
from importlib.util import find_spec

EXTRAS = {
    "web": {
        "openpyxl": "openpyxl>=3.1",
        "prometheus_client": "prometheus-client>=0.20",
        "starlette": "starlette>=0.40",
        "uvicorn": "uvicorn>=0.30",
    },
    "top": {"textual": "textual>=1"},
    "sheets": {"openpyxl": "openpyxl>=3.1"},
    "uv": {"uv": "uv>=0.9.8"},
    "notebook": {"ipykernel": "ipykernel>=6.3.1", "nbclient": "nbclient>=0.8", "nbformat": "nbformat>=5.7"},
    "volumes": {"fsspec": "fsspec>=2024.2"},
    "s3": {"s3fs": "s3fs>=2024.2"},
    "sftp": {"fsspec": "fsspec>=2024.2", "paramiko": "paramiko>=3"},
    "joblib": {"joblib": "joblib>=1.5"},
    "dask": {"dask": "dask>=2025.1"},
    "redis": {
        "hiredis": "hiredis>=3",
        "lupa": "lupa>=2.5",
        "redis": "redis>=5",
        "sortedcontainers": "sortedcontainers>=2.4",
        **({} if sys.platform == "win32" else {"uvloop": "uvloop>=0.21"}),
    },
    "otel": {
        "opentelemetry.exporter.otlp.proto.http": "opentelemetry-exporter-otlp-proto-http>=1.27",
        "opentelemetry.sdk": "opentelemetry-sdk>=1.27",
    },
}
"""The modules and requirements of `setup.cfg`. A MeshFlow that `up` has copied to a host has no metadata to read."""


@functools.cache
def is_installed(extra: str = "otel") -> bool:
    """Whether all packages of an extra are there."""
    try:
        return all(find_spec(name) for name in EXTRAS[extra])
    except ImportError:
        return False


def missing_extras() -> list[str]:
    """The names of the extras that lack a package. The uv of the host serves as well as the extra."""
    import shutil

    return [each for each in EXTRAS if not is_installed(each) and not (each == "uv" and shutil.which("uv"))]


def install_advice(*extras: str) -> str:
    """The end of a message. It names packages, because `meshflow` on the package index is another project."""
    return f"run: {install_command(dict.fromkeys(each for extra in extras for each in EXTRAS[extra].values()))}"


def install_command(requirements: Iterable[str]) -> str:
    """A shell command that installs into this Python, also if it has no pip."""
    import shlex
    import shutil

    def quoted(*words: str) -> str:
        if sys.platform == "win32":
            return " ".join(f'"{each}"' if {*each} & {*" <>"} else each for each in words)
        return shlex.join(words)

    pip = [sys.executable, "-m", "pip", "install", *requirements]
    if find_spec("pip"):
        return quoted(*pip)
    if shutil.which("uv") or find_spec("uv"):
        uv = ["uv"] if shutil.which("uv") else [sys.executable, "-m", "uv"]
        return quoted(*uv, *pip[2:], "--python", sys.executable)
    return f"{quoted(sys.executable, '-m', 'ensurepip')} && {quoted(*pip)}"
