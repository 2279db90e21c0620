"""Reads text files in the encodings that people, Windows and spreadsheets use."""

import re
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from json import detect_encoding
from pathlib import Path

from meshflow.config.cp1252 import first_foreign_index
from meshflow.errors import UsageError

_WIDE = re.compile("[^\\0-\\x7f\\udc80-\\udcff\u0172\u0173\u07c0-\u07ff\u983b]")
"""A character that has several bytes in UTF-8, except those that Western texts give by chance, as `Å²` does."""
_ANGSTROM = re.compile(rb"(?<![A-Za-z])\xc5[\xb2\xb3](?![A-Za-z])")
"""`Å²` and `Å³` in Windows-1252. In UTF-8 they are Lithuanian letters, which never stand alone."""
_JAPANESE = re.compile(rb"\x1b\$[@B]")
"""ISO-2022-JP has only bytes of ASCII, and begins its letters with this."""
_NO_LETTER = "[^A-Za-z\N{REPLACEMENT CHARACTER}]"
_WORD_BYTES = 20


class BadText(UsageError):
    """A file has an unknown encoding."""


def read_text(path: Path) -> str:
    """The text in a file, with newlines as ends of lines.

    Raises:
        BadText: the file is not a text.
        OSError: the file cannot be read.
    """
    text = to_text(path.read_bytes(), f"file {str(path)!r}")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def to_text(data: bytes, place: str, remedy: str = "") -> str:
    """The text in `data`, which may be in UTF-8, in UTF-16, or in the encoding of old Windows programs. `place` and
    `remedy` are for error messages. With a remedy, they quote a word; settings have none, for they may be secret.

    Raises:
        BadText: `data` is not a text.
    """
    found: str = detect_encoding(data)  # From its byte order mark, and the positions of zeros.
    found = (found == "utf-8" and ambiguous_encoding(data)) or found
    try:
        return data.decode(found)
    except UnicodeDecodeError as problem:
        at, tried = problem.start, f"not in {found.upper()}, as the rest"
    # For a text in UTF-8 with one wrong byte, the old encoding would change all other characters.
    if found == "utf-8" and not _WIDE.search(data.decode("utf-8", "surrogateescape")):
        text = data.decode("cp1252", "surrogateescape")
        if (foreign := first_foreign_index(text)) is None:
            return text
        at, tried = foreign, "neither in UTF-8 nor in Windows-1252"
    line = data.count(b"\n", 0, at) + 1
    word = f", to judge by {_word(data, at)!r}" if remedy and found == "utf-8" else ""
    raise BadText(f"{place} cannot be read: on line {line} it is {tried}{word}; save it as UTF-8{remedy}")


def ambiguous_encoding(data: bytes) -> str | None:
    """The encoding of a text that is valid UTF-8 only by chance; None for all others."""
    if b"\x1b$" in data and data.isascii() and _JAPANESE.search(data):
        return "iso2022_jp_ext"
    return "cp1252" if b"\xc5" in data and _ANGSTROM.sub(b"", data).isascii() else None


def _word(data: bytes, at: int) -> str:
    start = data[max(0, at - _WORD_BYTES) : at].decode("ascii", "replace")
    end = data[at : at + _WORD_BYTES].decode("ascii", "replace")
    return re.split(_NO_LETTER, start)[-1] + re.split(_NO_LETTER, end)[0]


def to_source(data: bytes) -> bytes | str:
    """A program in a form that Python can compile. Python detects all encodings except UTF-16, which Windows also
    uses."""
    return data.decode("utf-16") if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else data
