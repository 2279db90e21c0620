"""Hides the passwords of URLs and connection strings in texts that are shown to people.

Invariants:
1. The time is linear in the length of the text, and hiding twice changes nothing more.
2. Only a whole address is recognized, so a text must be hidden before it is shortened or wrapped.
"""

import re
from typing import Any

HIDDEN = "***"

_SECRET_NAME = r"""
    (?: password|passwd|passphrase|secret|credentials?|authorization|(?:api|access|secret|private)[_-]?key
      | (?<!max_)(?<!min_)(?<!per_)(?<![be]os_)(?<!pad_)token
      | (?:db|sql|pg|mongo|redis|smtp|mail|ftp|ssh|proxy|user|admin)[_-]?(?:pass|pwd?)  # but no `low_pass`
      | (?<![a-z])(?-i:pwd)
    )"""
_ENDS_AS_SECRET = re.compile(f"{_SECRET_NAME}$", re.VERBOSE | re.IGNORECASE)

_LOGIN = re.compile(
    r"""
    (?<!file)(?<!docker)
    (?!(?:(?<=http)|(?<=https))://[\w.-]++(?::\d{2,5})?[,;|])  # a cell of a table ends there
    (:\\?/\\?/(?!\[)[^\s:/?#"'<>,]{0,256}+:)      # the user
    (?!\d{1,5}(?:[/\s"']|\?\w+=|,[\w.-]+:\d))     # a port is no password
    (?!\{[\w.]+\}@)                               # nor is a field of a format
    (?: (?>(?:(?!://|",)[^\s@])+) | [^\s@"',][^\n@"',:/]{0,64}+ | (?=@[^\s@/]++@) )
    (?>(?:                                        # more of the password, unless a host follows
        @(?!(?:localhost|[\w-]++[.:][\w.:,-]++)[/?\\])(?>(?:(?!://|,[\w.-]+=)[^\s@"'<>])*)(?=@)
    )*)
    (?=@(?!sha256:))
    """,
    re.VERBOSE,
)
_WITHOUT_HOST = re.compile(
    r"""(://[\w.-]{1,256}+:)(?!\d{1,5}[?.…]|[{$%])[^\s@/?"'<>,]{1,256}?(?=\?\w+=|(?:\.\.\.|…)(?!\S))"""
)
"""A login that options follow, or whose host another program has cut off."""
_ENCODED = re.compile(
    r"""
    ((?:pwd|password)%3D) (?:%7B[^\s&"']{1,256}?%7D(?!%7D)|(?>(?:(?!%3B|%26)[^\s&;"'])+))
    | (%3A%2F%2F[\w.-]{0,256}+%3A) (?:(?!%2F)[\w.~*%+-]){1,256}(?=%40)
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""A connection string or a login within an option of a URL."""
_WEBHOOK = re.compile(
    r"""(\.(?:slack\.com/(?:services|triggers|workflows)|office\.com/webhook\w*)/|/discord(?:app)?\.com/api/webhooks/)"""
    r"""[^\s"'<>\\{]++"""
)
_BEARER = re.compile(r"""((?:["']|: )Bearer )[\w.~+/=-]++""")
_SPACED_FIELD = re.compile(r"""(\b(?:host|port|dbname|user) ?= ?[\w.-]++ password = )(?:'[^'\n]{1,256}+'|[^\s"']++)""")
_TOKEN_AS_USER = re.compile(r"(https?://)[\w-]{20,}+(?=(?::[^\s@/]{0,16})?@)")
_BARE_LOGIN = re.compile(
    r"""((?<![^\s="'(])(?!mailto:|jdbc:)[A-Za-z][\w.-]*+:|jdbc:oracle:\w++:\w++/)(?!//)[^\s@="'(]++"""
    r"(?=@(?!sha256:)(?://|[\w.-]++(?::\d|[/(])))"
)
"""`user:password@host:port`, without a scheme."""
_OPTION = re.compile(
    r"""
    ([?&\#](?:amp;)?(?:
        (?:[\w.-]{0,40}(?:password|passwd|secret|token|signature|credential|(?:api|access|secret|private)[_-]?key)
          |pass|pwd|sig|auth|jwt|authmechanismproperties)=
        |(?:key|code)=(?=[\w%-]{20})
        |key=(?!(?-i:[a-z_]++)\b)(?=[\w-]{6,}+(?![./%]))  # but no word, and no file
    ))[^\s&"'<>\\]++
    """,
    re.VERBOSE | re.IGNORECASE,
)
_FIELD = re.compile(
    r"""
    ((?:password|passwd|accountkey|sharedaccesskey|(?<=;)[ ]?pwd)=)
    (?: (')(?![\s,)])(?>(?:[^'\\\n]|\\.){1,256})' | (")(?![\s,)])(?>(?:[^"\\\n]|\\.){1,256})"
      | \{(?>(?:[^}\n]|\}\}){1,256})\}(?=;|$)
      | [^\s;&"'=][^\n;&"'=]{0,64}+(?=;)
      | [^\s;&"'\\=][^\s;&"'\\]*+
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""A field of a connection string, as for PostgreSQL or ODBC."""
_EXPRESSION = re.compile(r"[\w.]+(?:[(\[]|[,)]+:?|\(\w*\)[,)]*)|None|\{[\w.]+\}|\$\{?\w+\}?")
"""What follows `password=` in a program, and is no password."""
_LITERAL = re.compile(
    r"""(?P<quote>"{3}|'{3}|["'])(?P<text>(?:(?<="{3}|'{3})(?s:.){0,16384}?|(?:\\.|[^\\\n]){0,1024}?))(?P=quote)"""
)
_NEXT_LITERAL = re.compile(r"""[\s\\+]*+[rbf]?(?=["'])""")
_ASSIGNMENT = re.compile(
    rf"""
    (?:{_SECRET_NAME}|webhook)
    (?: (?:["']\]?|:[ ]*+[\w.\[\] |]{{1,40}}+)?[ ]*+=[ ]*+(?:(?P<number>\d++)\b|(?:\(\s*+)?[rb]?(?=["']))
      | ["'][ ]*+[:,][ ]*+[rb]?(?=["'])
    )
    | ["'](?<!"{{3}})(?P<address>)[\w+]{{1,40}}+://
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""What stands before a value that a program gives the name of a secret, or the beginning of an address in quotes."""


def is_secret_name(name: object) -> bool:
    """Whether a value with this name is a secret, such as `password` or `api_token`."""
    return bool(_ENDS_AS_SECRET.search(str(name)))


def hide_passwords(text: str) -> str:
    """`text` with `***` for the passwords and tokens of its URLs and connection strings."""
    if "@" in text:
        for pattern in (_TOKEN_AS_USER, _LOGIN, _BARE_LOGIN):
            text = pattern.sub(rf"\1{HIDDEN}", text)
    if "://" in text:
        for pattern in (_WITHOUT_HOST, _WEBHOOK):
            text = pattern.sub(rf"\1{HIDDEN}", text)
    if "%3" in text:
        text = _ENCODED.sub(rf"\1\2{HIDDEN}", text)
    if "Bearer " in text:
        text = _BEARER.sub(rf"\1{HIDDEN}", text)
    if "=" in text:
        text = _OPTION.sub(rf"\1{HIDDEN}", text)
        lower = text.lower()
        if (
            "passw" in lower or "pwd=" in lower or "key=" in lower
        ):  # Logs have millions of lines, and the pattern is slow.
            text = _FIELD.sub(_hidden_field, _SPACED_FIELD.sub(rf"\1{HIDDEN}", text))
    return text


def hide_in_code(source: str) -> str:
    """As `hide_passwords`, and also for constants such as `TOKEN = "..."` and `environ["API_KEY"] = "..."`. The
    number of lines stays."""
    pieces, done, at = [], 0, 0
    while found := _ASSIGNMENT.search(source, at):
        at, places = found.end(), []
        if found["number"]:
            places = [(found.span("number"), HIDDEN)]
        elif found["address"] is None:
            places = [(each.span("text"), re.sub(".+", HIDDEN, each["text"])) for each in _literals(source, at)]
        elif len(literals := _literals(source, found.start())) > 1:
            whole = "".join(each["text"] for each in literals)
            texts = [each["text"] for each in literals]
            if "\n" not in whole and (hidden := hide_passwords(whole)) != whole:
                texts = [hidden, *[""] * (len(literals) - 1)]
            places = [(each.span("text"), text) for each, text in zip(literals, texts, strict=True)]
        for (start, end), text in places:
            pieces += [source[done:start], text]
            done = at = end
    return hide_passwords("".join([*pieces, source[done:]]))


def _literals(source: str, at: int) -> list[re.Match[str]]:
    """The literals from this position on that are joined to one text."""
    found = []
    while literal := _LITERAL.match(source, at):
        found.append(literal)
        if not (gap := _NEXT_LITERAL.match(source, literal.end())):
            break
        at = gap.end()
    return found


def _hidden_field(found: re.Match[str]) -> str:
    name, quote = found[1], found[2] or found[3] or ""
    return found[0] if _EXPRESSION.fullmatch(found[0], len(name)) else f"{name}{quote}{HIDDEN}{quote}"


def without_passwords(value: Any) -> Any:
    """A copy of dictionaries, lists and tuples with `hide_passwords` applied to each text among their values."""
    if isinstance(value, str):
        return hide_passwords(value)
    if isinstance(value, dict):
        return {key: without_passwords(each) for key, each in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(without_passwords, value))
    return value
