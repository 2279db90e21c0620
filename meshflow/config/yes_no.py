"""The words for yes and no that people type."""

_TRUE = ("true", "1", "yes", "y", "on")
_FALSE = ("false", "0", "no", "n", "off")
_WORDS = ("true", "1", "yes", "y", "false", "0", "no", "n", "on", "off")


def parse_bool(value: object) -> bool:
    """The truth value of a word such as `yes`.

    Raises:
        ValueError: the word has no truth value.
    """
    if isinstance(value, bool):
        return value
    word = str(value).strip().lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(f"expected one of {', '.join(_WORDS)}")
    return word in _TRUE
