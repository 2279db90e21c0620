"""Gives a path one name, however it is spelt: its key if it lies in the volume, otherwise `/a/b` or `../a/b`.

A step finds the inputs from outside below `OUTSIDE` in its working folder, under their absolute paths. So those that
lie beside each other stay so.
"""

import os
import posixpath

from meshflow.system.node_paths import local_name
from meshflow.system.platforms import IS_LINUX
from meshflow.volumes.keys import BadKey, is_ordinary, is_outside, is_plain, is_tree, trees_of, validate_key
from meshflow.volumes.volume import Volume

OUTSIDE = "meshflow-inputs"

HOST = Volume("this host", "/")
"""It has the absolute paths of a step whose volume is no folder. Nothing is written to it."""


def folder_of(volume: Volume | None) -> str | None:
    """Its path without a slash at the end; None: it is no folder."""
    url = "" if volume is None else volume.url.removeprefix("file://")
    return url.rstrip("/") if url.startswith("/") and "::" not in url else None


def local_folder_of(volume: Volume | None) -> str | None:
    """The same, as this computer spells its paths."""
    folder = folder_of(volume)
    return folder and local_name(folder)


def volume_for(name: str, volume: Volume | None) -> Volume | None:
    """The volume through which a step with this one reads a file."""
    return HOST if name.startswith("/") and folder_of(volume) is None else volume


def locate(path: str, volume: Volume | None, *, is_written: bool = False) -> str:
    """The name of a file, folder or pattern. Relative paths count from the top of the volume.

    Raises:
        BadKey: no step can read it, or write it if it `is_written`.
    """
    if is_ordinary(path):
        return path
    if is_plain(path) or not path or "\0" in path:
        return validate_key(path)
    from meshflow.dependencies.observer import observer  # Few steps need it.

    if path.startswith("~/") and not IS_LINUX:
        raise BadKey(f"{path!r:.200} is in the home folder of this computer; write the path that it has on the nodes")
    top = folder_of(volume)
    with observer.paused():
        name = os.path.expanduser(path) if path.startswith("~/") else path
        name = _normal(name) if top is None else _from_folder(name, top)
    if name == ".":
        raise BadKey(f"{path!r:.200} is the whole volume; name a file or a folder in it")
    name = f"{name.rstrip('/')}/" if is_tree(path) else name
    if not is_outside(name):
        return validate_key(name)
    if is_written:
        raise BadKey(
            f"{path!r:.200} cannot be written, because it is outside of the volume; write a path from the top of the "
            "volume on, as in 'docs/a.txt', or give the step another volume"
        )
    if top is None and not name.startswith("/"):
        raise BadKey(f"{path!r:.200} leads out of a volume that is no folder; write an absolute path")
    return name


def in_working_folder(name: str, volume: Volume | None) -> str:
    """The path of an input from the working folder."""
    if not is_outside(name):
        return name
    if not name.startswith("/"):
        from meshflow.dependencies.observer import observer  # Few steps need it.

        with observer.paused():
            name = _normal(f"{_real(f'{folder_of(volume)}/')}/{name}") + "/" * is_tree(name)
    return OUTSIDE + name


def _real(path: str) -> str:
    """The links of another system say nothing of those on the nodes."""
    return os.path.realpath(path) if IS_LINUX else _normal(path)


def _normal(path: str) -> str:
    return posixpath.normpath(path).replace("//", "/")


def _from_folder(path: str, top: str) -> str:
    if not path.startswith("/") and ".." not in path.split("/"):
        return _normal(path)
    real_top = _real(f"{top}/")
    before, up, after = f"{posixpath.join(real_top, path)}/".rpartition("/../")
    whole = _normal(f"{_real(before + up)}/{after}" if up else after)  # `..` of a link is that of its target.
    for folder in trees_of(whole + "/" * is_tree(path)):
        if f"{(real := _real(folder))}/".startswith(posixpath.join(real_top, "")):
            return posixpath.relpath(f"{real}/{whole[len(folder) :]}", real_top)
    return whole if path.startswith("/") else posixpath.relpath(whole, real_top)
