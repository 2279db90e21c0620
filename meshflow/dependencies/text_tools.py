"""Recognises commands that treat their files as mere text, and so open no file that one of these names."""

from collections.abc import Sequence

_TOOLS = frozenset(
    (
        *("cat", "cp", "mv", "head", "tail", "wc", "sort", "uniq", "cut", "paste", "tr", "grep", "rev", "join", "tee"),
        *("cmp", "diff", "gzip", "zcat", "jq", "touch", "mkdir", "echo", "printf", "set", "true", "sleep", "date"),
    )
)
"""`sed`, `awk` and the checksum tools can open the files that their input names."""

_LIST_OPTION = "--f"
"""The shortest form of `--files0-from`."""


def is_text_tool(words: Sequence[str]) -> bool:
    """For the words of one call, with prefixes such as `xargs`."""
    return not words or (words[0] in _TOOLS and not any(word.startswith(_LIST_OPTION) for word in words))
