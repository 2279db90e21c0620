"""Makes a pipe fail if one of its programs fails, in every POSIX shell.

`set -o pipefail` would not do: dash and many images lack it, and it also fails `yes | head`. So the text is rewritten.
Each part of a pipe reports its exit code, and that it reads no more. A judge reads these reports, and gives the pipe
its exit code.

Invariants:
1. Data flow through the pipe without a further copy.
2. A part has failed if its code is not 0, unless its reader had gone before it ended. Programs differ in how they end
   then: by SIGPIPE, or with any code. A reader counts as gone when more data arrive for it, or after a second.
3. If a part before the last has failed, the whole text ends with its code, also from `$(...)`, unless the text tests
   the pipe. The signal for this is SIGURG, which harms no process if the shell has gone.
4. A text that is not understood stays as it is, so that the shell reports its syntax errors.
5. The shell ignores the exit code of `<(...)`, so its commands become the first part of a pipe, at the cost of a copy.
"""

import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from meshflow.system.shell_syntax import (
    COMMAND_OPTION,
    HOLE,
    Outline,
    Part,
    Role,
    ShellText,
    Span,
    Values,
    Word,
    expand,
    outline,
)

QUERY_PROGRAMS = re.compile(r"(z|bz|xz|zstd)?([ef]?grep|diff|cmp)|rg|pgrep")
"""Programs for which the code 1 is an answer: nothing was found, or the files differ."""

_SHELLS = ("sh", "bash", "dash", "ash")

_FUNCTIONS = """
_meshflow_save() { _meshflow_code=$? _meshflow_options=$-; set +ex; };
_meshflow_restore() {
    case $_meshflow_options in *e*) set -e;; esac;
    case $_meshflow_options in *x*) set -x;; esac;
    return "$_meshflow_code";
};
_meshflow_report() {
    echo "ended $1 $2" >&REPORTS;
    [ "$1" != 1 ] || return 0;
    exec >/dev/null 2>&1 OUTPUT>&-;
    command timeout 1 head -c 1 REPORTS>&-;
    echo "unread $(($1 - 1))" >&REPORTS;
};
_meshflow_judge() {
    set +ex;
    _then=$1; shift; _unread=; _first=$#; _code=1;
    while IFS=' ' read -r _what _at _is; do
        if [ "$_what" = unread ]; then _unread="$_unread $_at "; continue; fi;
        if [ "$_at" != $# ]; then
            eval "_name=\\${$_at}";
            case $_unread in *" $_at "*) continue;; esac;
            case $_is:$_name in 0:*|141:*|1:+*|2:+ls) continue;; esac;
        fi;
        if [ "$_at" -le "$_first" ]; then _first=$_at; _code=$_is; fi;
    done;
    if [ "$_first" != $# ] && [ "$_then" = end ]; then
        eval "_name=\\${$_first}";
        echo "a pipe has failed: its part $_first (${_name#+}) ended with code $_code" >&2;
        kill -s URG $$;
    fi;
    return "$_code";
};
"""
"""The judge gets `end` or `go`, and the names of the parts, with `+` before those that answer. All is put on the first
line, so that the shell's messages have the right line numbers."""

END_ON_SIGNAL = "trap '_code=$?; exit $((_code && _code != 151 ? _code : 1))' URG;"
"""151 is the code of a `wait` that SIGURG interrupts."""


def may_have_pipes(text: str) -> bool:
    """A quick test; False: there is nothing to guard."""
    return "|" in text or "<(" in text


def guard_pipes(text: str, values: Values = ()) -> str:
    """The text for the shell, with pipes that fail if one of their parts does. `values` are those of its holes."""
    if not may_have_pipes(text) or "PIPESTATUS" in text or "+o pipefail" in text:
        return text
    free = _free_descriptors(text)
    if len(free) < 2:
        return text
    ends = [end for span in outline(text).substitutions for end in zip(span, (" ( ", " ) | cat"), strict=True)]
    text = apply_edits(text, [(Span(at, at), new) for at, new in ends])
    found, (reports, output) = outline(text), free[:2]
    tested = tested_spans(found, values)
    # A signal to `$!` must reach the program, and a program that is killed on purpose has not failed.
    exempt = found.background if any("kill" in program for program, _ in _starts(found, values)) else []
    pipes = [pipe for pipe in found.pipes if not is_within(pipe[0].span, exempt)]
    edits = [*_nested_edits(text, found, values)]
    for pipe in pipes:
        names = [_name(text, part, values) for part in pipe]
        edits += _edits(pipe, names, reports, output, "go" if is_within(pipe[0].span, tested) else "end")
    functions = " ".join(_FUNCTIONS.split()).replace("REPORTS", reports).replace("OUTPUT", output)
    return f"{functions} {END_ON_SIGNAL} {apply_edits(text, edits)}" if pipes else apply_edits(text, edits)


def guard_arguments(words: Sequence[str]) -> tuple[str, ...]:
    """A program and its arguments. If it is a shell with a text, this is guarded."""
    if not _has_script(words) or HOLE in words[2]:
        return tuple(words)
    return *words[:2], ShellText.of(guard_pipes(words[2]), words[2]), *words[3:]


@lru_cache(maxsize=256)
def _free_descriptors(text: str) -> list[str]:
    return [str(number) for number in range(9, 2, -1) if not re.search(rf"\b{number}[<>]|[<>]&{number}", text)]


def _has_script(words: Sequence[str]) -> bool:
    return len(words) > 2 and words[0].rpartition("/")[2] in _SHELLS and bool(COMMAND_OPTION.fullmatch(words[1]))


def _nested_edits(text: str, found: Outline, values: Values) -> Iterator[tuple[Span, str]]:
    """The edits for commands such as `bash -c 'a | b'`. A text in double quotes is only known when it runs."""
    for call in found.calls:
        words = [text[slice(*word.span)] for word in call.words[:3]]
        if _has_script(words) and re.fullmatch(r"'[^']*'", words[2]) and "`" not in text:
            span = call.words[2].span
            yield span, shlex.quote(guard_pipes(words[2][1:-1], values[text.count(HOLE, 0, span.start) :]))


def _starts(found: Outline, values: Values) -> list[tuple[str, Span]]:
    return [(_program(call.words[0], values), call.words[0].span) for call in found.calls if call.words]


def tested_spans(found: Outline, values: Values) -> list[Span]:
    """The pieces whose exit codes the text looks at, with the functions that are called there."""
    tested, functions, starts = [*found.tested], dict(found.functions), _starts(found, values)
    while called := {name for name, span in starts if name in functions and is_within(span, tested)}:
        tested += map(functions.pop, called)
    return tested


def is_within(piece: Span, spans: Iterable[Span]) -> bool:
    """Whether the piece begins in one of the spans."""
    return any(span.start <= piece.start < span.end for span in spans)


def _edits(pipe: list[Part], names: list[str], reports: str, output: str, then: str) -> Iterator[tuple[Span, str]]:
    for number, ((start, end), _, joining) in enumerate(pipe, 1):
        # `&& :` hides the code of the command before the pipe from `set -e`, but not from `$?`.
        before = "( _meshflow_save; ( _meshflow_restore && :; "
        after = f" ) {reports}>&- {output}>&-; _meshflow_report {number} $? )"
        if joining is not None:  # It comes after the redirections of the part itself.
            after = f" 2>&1{after}"
            yield joining, ""
        if number == 1:
            before = f"{{ {{ {before}"
        if number == len(pipe):
            after += f" >&{output}; }} {reports}>&1 | _meshflow_judge {then} {' '.join(names)}; }} {output}>&1"
        yield Span(start, start), f" {before}"
        yield Span(end, end), after


def _program(word: Word, values: Values) -> str:
    """The name of a program without its folder."""
    arguments = expand(word, values, {})
    return arguments[0].text.rpartition("/")[2] if arguments else ""


def _name(text: str, part: Part, values: Values) -> str:
    """The name of a part for the judge. `ls *.csv 2>/dev/null | wc -l` is a question too."""
    if part.program is None:
        return "-"
    program, last = _program(part.program, values), part.program.pieces[-1]
    if last.role is Role.VARIABLE:  # As after `search=grep`.
        assigned = re.findall(rf"\b{re.escape(last.text)}=('[^']*'|[^\s;]*)", text)
        program = assigned[0].rpartition("/")[2] if len(assigned) == 1 else last.text
    name = re.sub(r"[^\w.-]", "", program, flags=re.ASCII)
    is_query = QUERY_PROGRAMS.fullmatch(name) or (name == "ls" and "2>" in text[slice(*part.span)])
    return f"+{name}" if is_query else name or "-"


def apply_edits(text: str, edits: Iterable[tuple[Span, str]]) -> str:
    """The text with new pieces in these places."""
    pieces, at = [], 0
    for (start, end), new in sorted(edits, key=lambda edit: edit[0]):
        pieces += [text[at:start], new]
        at = end
    return "".join(pieces) + text[at:]
