"""Chooses the shell for a text: bash if it has syntax that `/bin/sh` may misread.

Other texts stay with `/bin/sh`, because bash would change the meaning of some, such as `echo 'a\\tb'`.
"""

import re
from functools import lru_cache

from meshflow.system.shell_syntax import HOLE, Call, Role, Word, outline

_COMMANDS = re.compile(
    r"""(source|declare|typeset|let|shopt|mapfile|readarray|pushd|popd|select|coproc|disown|builtin|compgen)(?=\ |$)
    | echo\ (-n\ )?-n?[eE][neE]*(?=\ |$)
    | (\[|test)\ (.*\ )?(==|-v)(?=\ [^]])
    | set\ (.*\ )?(pipefail|errtrace|-[a-z]*E)
    | read\ (-r\ )?-r?[adnNstu]
    | printf\ (-v|\S*%q)
    | trap\ .*\ (ERR|RETURN|DEBUG|SIG[A-Z]+)\b
    | (export|local|readonly)\ -[aAfin]
    | (wait\ -n|exec\ -a|type\ -[aPpt])
    """,
    re.VERBOSE | re.DOTALL,
)
_OWN_VARIABLE = re.compile(r"\b(E?UID|HOSTNAME|OSTYPE)=")
"""A text that sets one of these does not mean that of bash."""
_BRACES = re.compile(r"\{([^{}]*,[^{}]*|-?\w+\.\.-?\w+(\.\.-?\w+)?)\}")

_LAUNCHER = (
    'for b in /bin/bash bash; do command -v $b >/dev/null && exec $b --norc "$@"; done; '
    'printf "%s\\n" "the command needs bash because of $0, but there is no bash; install it, or write for sh" >&2; '
    "exit 127"
)
"""It looks for bash where the command runs, which may be in a container."""


def shell_for(text: str) -> tuple[str, ...]:
    """The program and the first arguments of the shell for a text. `-c` and the text follow, or a file."""
    cause = bash_syntax(getattr(text, "source", text))
    return ("/bin/sh", "-c", _LAUNCHER, f"`{cause}`") if cause else ("/bin/sh",)


@lru_cache(maxsize=256)
def bash_syntax(text: str) -> str:
    """A piece of the text that needs bash; empty: there is none."""
    found = outline(text)
    own = {*_OWN_VARIABLE.findall(text)}
    pieces = [
        *(each for each in found.of_bash if each.lstrip("${") not in own),
        *map(_in_call, found.calls or found.loose_calls),
    ]
    return next(filter(None, pieces), "").replace(HOLE, "...")[:40]


def _in_call(call: Call) -> str:
    if command := _COMMANDS.match(" ".join("".join(piece.text for piece in word.pieces) for word in call.words)):
        return command[0]
    for word in (*call.words, *call.others):
        if braces := _BRACES.search(_unquoted(word)):
            return braces[0]
    for operator, word in call.redirections:
        if operator == ">&" and not re.fullmatch(r"\d+|-|_", _unquoted(word)):
            return operator
    return ""


def _unquoted(word: Word) -> str:
    """The word with `_` for all that is quoted or filled in."""
    return re.sub("_+", "_", "".join(piece.text if piece.role is Role.PLAIN else "_" for piece in word.pieces))
