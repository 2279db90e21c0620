"""What the modules of the user do to others when they are imported."""

import ast
import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from types import ModuleType

from meshflow.fingerprints.fingerprint import Context
from meshflow.interpreter import outline
from meshflow.interpreter.loaded_modules import file_of
from meshflow.interpreter.user_code import is_own, source_of
from meshflow.system import file_times

_NOT_AT_IMPORT = (b"if __name__", b"if TYPE_CHECKING", b"if typing.TYPE_CHECKING")

_PROSE = re.compile(
    rb"^(?!(?:def|class|async|import|from)\b|if (?:__name__|(?:typing\.)?TYPE_CHECKING)|\w+ *(?::|= ))"
    rb"(?:(?:if|elif|for|while|with|del) |[A-Za-z_]\w*[.(\[]).*(?:\n(?:[ \t)\]}].*|else:.*|except.*|$))*",
    re.MULTILINE,
)
"""Lines of a long text, such as a docstring, that look like a statement. They have no effect, but the digests of stored
results contain them."""
_SEEDERS = ("random.seed", "numpy.random.seed", "torch.manual_seed")
_WORD = re.compile(rb"[A-Za-z_]\w*")


def side_effects_context(modules: Iterable[ModuleType]) -> Context:
    """What these modules of the user do to others when they are imported, as in `plugins.register("a")`. No function
    refers to this, so it counts for all tasks. Known settings of libraries count by their values, however they are made
    (`sources/state/settings.py`)."""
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


def only_sets_values(module: ModuleType) -> bool:
    """Whether the top level of a module has no effects except on seeds, environment variables, and variables of the
    user's modules. Fingerprints have these by their values."""
    source = outline.of_file(file_of(module))
    return all(is_own(vars(module).get(name)) for name in _changed_names(source))


@lru_cache(maxsize=64)
def _changed_names(source: outline.Outline) -> list[str]:
    """The names in which the top level sets an attribute; an empty name for each unknown effect."""
    if not source.is_understood:
        return [""]
    starts = {span.start for span, is_for_effect in source.summary.top_level if is_for_effect}
    names = []
    for statement in ast.parse(source.text).body:
        match statement:
            case ast.If(test=ast.Compare(left=ast.Name(id="__name__"), ops=[ast.Eq()]), orelse=[]):
                pass
            case ast.Expr(value=ast.Call(func=called)) if source.full_name(called) in _SEEDERS:
                pass
            case ast.Assign(targets=[ast.Subscript(value=table)]) if source.full_name(table) == "os.environ":
                pass
            case ast.Assign(targets=[ast.Attribute(value=ast.Name(id=name))]):
                names.append(name)
            case _ if min(each.lineno for each in (statement, *getattr(statement, "decorator_list", ()))) - 1 in starts:
                names.append("")
    return names


@lru_cache(maxsize=4096)
def _statements(file: str, *_state: int) -> tuple[Sequence[bytes], Sequence[str]]:
    source = Path(file).read_bytes() if file.endswith(".py") else b""
    lines = (line.partition(b"  #")[0].rstrip() for line in _lines_with_effect(source))
    statements = [line for line in lines if line and not line.lstrip().startswith(b"#")]
    return statements, [word.decode() for word in dict.fromkeys(_WORD.findall(b" ".join(statements)))]


def _lines_with_effect(source: bytes) -> list[bytes]:
    """All lines, if the source is not understood."""
    lines, parsed = source.splitlines(), outline.of_text(source)
    if not parsed.summary.top_level and not parsed.is_understood:  # In this order, it is parsed only once.
        return lines
    found: list[bytes] = []
    end = 0  # Statements may share a line.
    for span, is_for_effect in parsed.summary.top_level:
        if is_for_effect and not lines[span.start].startswith(_NOT_AT_IMPORT):
            found += lines[max(span.start, end) : span.stop]
            end = span.stop
        elif len(span) > 1:
            for prose in _PROSE.findall(b"\n".join(lines[span.start + 1 : span.stop])):
                found += prose.splitlines()
    return found
