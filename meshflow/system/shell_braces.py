"""The expansion of braces in a word of bash, as in `*.{aux,log}`."""

import re

_BRACES = re.compile(r"\{([^{}]*(?:,|\.\.)[^{}]*)\}")
_MAX_WORDS = 200


def expand_braces(word: str, wildcard: str) -> list[str]:
    """`wildcard` replaces a range, such as `{1..9}`, and the lists beyond the first `_MAX_WORDS` words."""
    variants = [word]
    expanded = []
    while variants:
        variant = variants.pop()
        braces = _BRACES.search(variant)
        if braces is None:
            expanded.append(variant)
            continue
        is_list = "," in braces[1] and len(expanded) < _MAX_WORDS
        parts = braces[1].split(",") if is_list else [wildcard]
        variants += [variant[: braces.start()] + part + variant[braces.end() :] for part in parts]
    return expanded
