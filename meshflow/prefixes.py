"""The common beginning of texts, for which `os.path.commonprefix` is deprecated since Python 3.15."""

from collections.abc import Collection


def common_prefix(texts: Collection[str]) -> str:
    """The longest text with which all of these begin."""
    first = min(texts, default="")
    last = max(texts, default="")
    for index, character in enumerate(first):
        if character != last[index]:
            return first[:index]
    return first
