"""What the modules of the user do to others when they are imported."""

import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from types import ModuleType

from meshflow.fingerprints.fingerprint import Context
from meshflow.interpreter.loaded_modules import file_of
from meshflow.interpreter.user_code import source_of
from meshflow.system import file_times

_STATEMENT = re.compile(
    rb"^(?!(?:def|class|async|import|from)\b|if (?:__name__|(?:typing\.)?TYPE_CHECKING)|\w+ *(?::|= ))"
    rb"(?:(?:if|elif|for|while|with|del) |try:|[A-Za-z_]\w*[.(\[]).*(?:\n(?:[ \t)\]}].*|else:.*|except.*|$))*",
    re.MULTILINE,
)
"""A statement at the top of a module that is there for its effect."""
_WORD = re.compile(rb"[A-Za-z_]\w*")


def side_effects_context(modules: Iterable[ModuleType]) -> Context:
    """What these modules of the user do to others when they are imported, as in `np.seterr(all="raise")`. No function
    refers to this, so it counts for all tasks."""
    found: dict[str, object] = {}
    for module in modules:
        with suppress(OSError):
            file = file_of(module)
            state = os.stat(source := source_of(file))
            statements, words = _statements(source, *file_times.identity(source, state))
            if statements:
                values = [each for each in map(vars(module).get, words) if isinstance(each, str | int | float)]
                found[f"the top level of {os.path.basename(file)} ({module.__name__})"] = statements, values
    return found


@lru_cache(maxsize=4096)
def _statements(file: str, *_state: int) -> tuple[Sequence[bytes], Sequence[str]]:
    source = Path(file).read_bytes() if file.endswith(".py") else b""
    lines = (line.partition(b"  #")[0].rstrip() for each in _STATEMENT.findall(source) for line in each.splitlines())
    statements = [line for line in lines if line and not line.lstrip().startswith(b"#")]
    return statements, [word.decode() for word in dict.fromkeys(_WORD.findall(b" ".join(statements)))]
