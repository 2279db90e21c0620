"""The one reader of texts for the shell: their commands, words, quotes and pipes, as data. It runs nothing.

It reads the grammar of POSIX, and those additions of bash in which `|` is no pipe. A text that it does not understand
is read loosely, as words between operators, so that its quotes and its words are still known.

A text may have a `HOLE` for each value. So a template is read once for all its instances, and no value is ever parsed.
"""

import glob
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple, Self, TypeAlias

HOLE = "\0"
"""The place of a value. No command can have this character."""

Values: TypeAlias = Sequence[Sequence[str]]
"""The texts for each hole. Those of a list are several words."""

COMMAND_OPTION = re.compile(r"-[a-z]*c")
"""The option of a shell that its text follows."""

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*(#[^\n]*)?")
_OPERATOR = re.compile(r"&&|\|\||;;&|;;|;&|\|&|[;|()\n]|&(?!>)")
_REDIRECTION = re.compile(r"\d*(<<<|<<-|<<|>>|<&|>&|<>|>\||&>>?|[<>](?!\())")
_PLAIN_WORD = re.compile(r"[^\s;&|()<>'\"\\$`]+(?=[\s;&|()<>`]|\Z)")
_LETTERS = re.compile(r"[^\s;&|()<>'\"\\$`}\0]+|.", re.DOTALL)
_VARIABLE = re.compile(r"\$(?:\{(\w+)\}|([A-Za-z_]\w*|[\d@*?$!]))")
_ASSIGNMENT = re.compile(r"\w+\+?=")
_FUNCTION = re.compile(r"(?:function[ \t]+([\w.:-]+)(?:[ \t]*\(\))?|([\w.:-]+)[ \t]*\([ \t]*\))")
_ARITHMETIC = re.compile(r"\(\([^()]*\)\)")
_BACKQUOTED = re.compile(r"(?:[^`\\]|\\.)*", re.DOTALL)
_BASH_VARIABLE = (
    r"(?:S?RANDOM|SECONDS|PIPESTATUS|BASH(?:PID|_SOURCE|_REMATCH)|FUNCNAME|E?UID|HOSTNAME|OSTYPE|EPOCH[A-Z]+)\b"
)
_BASH_EXPANSION = re.compile(
    rf"\$(?:\{{?{_BASH_VARIABLE}|\{{!\w|\{{#?(?:\w+|[@*])(?:[\[/^,@]|:[^-=?+])|\(\s*<(?![<(])|\[)"
)
_BASH_ARITHMETIC = re.compile(rf"\*\*|\+\+|\w--|\d#|\w\[|\b{_BASH_VARIABLE}")
_BASH_COMMAND = re.compile(r"function(?=\s)|\[\[(?=\s)|(?:for\s*)?\(\((?=.*\)\))|\w+(?:\+=|=\(|\[[^] ]*\]\+?=)")
_BASH_OPERATORS = ("|&", ";&", ";;&", "&>", "&>>", "<<<")
_ENDS_OF_LISTS = ("", ")", "`", "}", ";;", ";&", ";;&", "then", "elif", "else", "fi", "do", "done", "esac")


class ShellText(str):
    """A text for the shell, with the data from which it was made."""

    source: str
    """The text as its author has written it, with holes."""
    values: Values
    words: Sequence[str]
    """The program and its arguments; empty if it needs a shell."""

    @classmethod
    def of(cls, text: str, source: str, values: Values = (), words: Sequence[str] = ()) -> Self:
        """The text with these attributes."""
        made = cls(text)
        made.source, made.values, made.words = source, values, words
        return made


class Span(NamedTuple):
    """A piece of the text."""

    start: int
    end: int


class Role(Enum):
    """What a piece of a word is."""

    PLAIN = auto()
    """Text without quotes, which may be a pattern."""
    QUOTED = auto()
    VALUE = auto()
    VARIABLE = auto()
    COMPUTED = auto()
    """What only the running shell knows, such as `$(date)`."""


class Piece(NamedTuple):
    """A piece of a word."""

    role: Role
    text: str = ""
    """Without its quotes. Of a variable, the name."""
    hole: int = 0
    """The number of a value."""


class Word(NamedTuple):
    """A word, before the shell expands it."""

    span: Span
    pieces: list[Piece]


class Call(NamedTuple):
    """A simple command; or the redirections or words of a compound one, without a program."""

    words: list[Word]
    """The program and its arguments."""
    others: list[Word]
    """Assignments, and the words of `for`, `case` and `[[`."""
    redirections: list[tuple[str, Word]]
    """Each with its operator."""


class Part(NamedTuple):
    """One command of a pipe."""

    span: Span
    program: Word | None
    """For a group or a loop, the last one in it."""
    stderr_join: Span | None = None
    """The `&` of a `|&` behind it, by which its standard error goes into the pipe too."""


@dataclass(slots=True)
class Outline:
    """What a text consists of."""

    calls: list[Call] = field(default_factory=list)
    loose_calls: list[Call] = field(default_factory=list)
    """What looks like commands in here-documents, and in all that is not understood."""
    pipes: list[list[Part]] = field(default_factory=list)
    tested: list[Span] = field(default_factory=list)
    """The conditions, and the commands that are followed by `||`, or by a command with `$?`."""
    background: list[Span] = field(default_factory=list)
    functions: dict[str, Span] = field(default_factory=dict)
    substitutions: list[Span] = field(default_factory=list)
    """The commands within each `<(...)`."""
    captures: list[Span] = field(default_factory=list)
    """The commands within each `$(...)`, or within backquotes."""
    before_and: list[Span] = field(default_factory=list)
    """The commands that are followed by `&&`."""
    is_block: bool = False
    """Whether it has a loop, or a command that follows another one whatever that returns."""
    of_bash: dict[str, None] = field(default_factory=dict)
    """The pieces of its grammar that POSIX lacks."""
    documents: list[Span] = field(default_factory=list)
    """The content of each here-document."""
    comments: dict[int, int] = field(default_factory=dict)
    single_quotes: dict[int, int] = field(default_factory=dict)
    """The end of each, by its start."""
    holes: dict[int, str] = field(default_factory=dict)
    """The quote around each, by its position. Arithmetic counts as double quotes."""


class Argument(NamedTuple):
    """A word after its expansion. What only the running shell knows is `$_` in it."""

    text: str
    pattern: str = ""
    """For `glob`; empty if the shell does not take it for one."""


class _NotUnderstood(Exception):
    """The text has a syntax error, or a syntax that is not known here."""


@lru_cache(maxsize=256)
def outline(text: str) -> Outline:
    """The outline of a text for the shell. Callers share it, and must not change it."""
    try:
        _Parser(text, found := Outline()).commands("")
    except (_NotUnderstood, RecursionError):
        with suppress(RecursionError):
            _LooseParser(text, found := Outline()).commands("")
    return found


def expand(word: Word, values: Values, environment: Mapping[str, str]) -> list[Argument]:
    """The arguments that a word becomes with these values and variables."""
    match word.pieces:  # Nearly all words are one of these.
        case [Piece(Role.VALUE, _, hole)]:
            return [*map(Argument, values[hole])]
        case [Piece(Role.PLAIN, text, _)]:
            return [Argument(text, text if glob.has_magic(text) else "")]
    expanded: list[list[Piece]] = [[]]
    for piece in word.pieces:
        if piece.role is Role.VALUE:
            for number, text in enumerate(values[piece.hole]):
                if number:
                    expanded.append([])
                expanded[-1].append(Piece(Role.QUOTED, text))
        elif piece.role is Role.VARIABLE and piece.text in environment:
            expanded[-1].append(Piece(Role.QUOTED, environment[piece.text]))
        elif piece.role in (Role.VARIABLE, Role.COMPUTED):
            expanded[-1].append(Piece(Role.COMPUTED, "$_"))
        else:
            expanded[-1].append(piece)
    return [Argument("".join([piece.text for piece in pieces]), _pattern(pieces)) for pieces in expanded if pieces]


def _pattern(pieces: Sequence[Piece]) -> str:
    if not any(piece.role is Role.PLAIN and glob.has_magic(piece.text) for piece in pieces):
        return ""
    pattern = ""
    for role, text, _ in pieces:
        if role is Role.COMPUTED:
            pattern = pattern.removesuffix("*") + "*"
        else:
            pattern += text if role is Role.PLAIN else glob.escape(text)
    return pattern


class _Parser:
    """Reads by recursive descent. Each method begins at the position, and moves it behind what it has read."""

    def __init__(self, text: str, found: Outline, start: int = 0) -> None:
        self._text = text
        self._outline = found
        self._calls = found.calls
        self._position = start
        self._program: Word | None = None
        self._here_documents: list[tuple[str, Word]] = []
        """The operators and delimiters of the here-documents that begin on the next line."""
        self._is_in_backquotes = False

    def _fail(self) -> None:
        raise _NotUnderstood

    def _note_bash(self, piece: str) -> None:
        self._outline.of_bash[piece] = None

    def commands(self, *ends: str) -> str:
        """Read commands up to one of the `ends`, and return it. The empty one is the end of the text."""
        before = None
        while (token := self._next_after_lines()) not in _ENDS_OF_LISTS or (
            token == "`" and not self._is_in_backquotes
        ):
            start = self._position
            self._alternatives()
            if before is not None and "$?" in self._text[start : self._position]:
                self._outline.tested.append(before)
            self._outline.is_block |= before is not None
            before = Span(start, self._position)
            if self._accept(";", "&") == "&":
                self._outline.background.append(before)
        if token not in ends:
            raise _NotUnderstood
        self._position += len(token)
        return token

    def _alternatives(self) -> None:
        start = self._position
        last = self._pipe()
        while operator := self._accept("&&", "||"):
            if operator == "||":
                self._outline.tested.append(Span(start, self._position))
            else:
                self._outline.before_and.append(last)
            self._next_after_lines()
            last = self._pipe()

    def _pipe(self) -> Span:
        start, is_negated = self._position, self._accept("!")
        parts = [self._part()]
        while operator := self._accept("|", "|&"):
            if operator == "|&":
                parts[-1] = parts[-1]._replace(stderr_join=Span(self._position - 1, self._position))
            self._next_after_lines()
            parts.append(self._part())
        if len(parts) > 1:
            self._outline.pipes.append(parts)
        if is_negated:
            self._outline.tested.append(Span(start, self._position))
        return Span(start, parts[-1].span.end)

    def _part(self) -> Part:
        token = self._next()
        start = self._position
        if of_bash := _BASH_COMMAND.match(self._text, start):
            self._note_bash(of_bash[0])
        if function := _FUNCTION.match(self._text, start):
            self._position = function.end()
            self._next_after_lines()
            body = self._outline.functions[function[1] or function[2]] = self._part().span
            return Part(Span(start, body.end), None)
        is_compound = self._compound(token)
        call, end = self._call()
        if end == start or (is_compound and call.words):
            raise _NotUnderstood
        if not is_compound:
            self._program = call.words[0] if call.words else None
        return Part(Span(start, end), self._program)

    def _call(self) -> tuple[Call, int]:
        """Read words and redirections, and return them with their end."""
        call = Call([], [], [])
        while True:
            end = self._position
            self._next()
            if redirection := _REDIRECTION.match(self._text, self._position):
                self._redirection(redirection, call)
                continue
            word = self._word()
            if word.span.start == word.span.end:
                break
            is_assignment = not call.words and _ASSIGNMENT.match(self._text, word.span.start)
            (call.others if is_assignment else call.words).append(word)
        if any(call):
            self._calls.append(call)
        return call, end

    def _compound(self, token: str) -> bool:
        """Read a group, a condition or a loop, if `token` begins one."""
        if token not in ("(", "{", "if", "while", "until", "for", "case", "[["):
            return False
        if _ARITHMETIC.match(self._text, self._position):
            self._arithmetic(is_quoted=False)
            return True
        self._position += len(token)
        self._outline.is_block |= token in ("while", "until", "for")
        match token:
            case "(" | "{":
                self.commands(")" if token == "(" else "}")
            case "if":
                self._condition("then")
                while (end := self.commands("elif", "else", "fi")) == "elif":
                    self._condition("then")
                if end == "else":
                    self.commands("fi")
            case "while" | "until":
                self._condition("do")
                self.commands("done")
            case "for":
                self._words_before("do")
                self.commands("done")
            case "case":
                self._words_before("in")
                self._cases()
            case _:
                self._words_before("]]")
        return True

    def _condition(self, end: str) -> None:
        start = self._position
        self.commands(end)
        self._outline.tested.append(Span(start, self._position))

    def _cases(self) -> None:
        while self._next_after_lines() != "esac":
            self._words_before(")")
            if self.commands(";;", ";&", ";;&", "esac") == "esac":
                return
        self._accept("esac")

    def _words_before(self, end: str) -> None:
        """Read words and operators that form no command, and their end."""
        self._calls.append(call := Call([], [], []))
        while (token := self._next_after_lines()) != end:
            if not token:
                return self._fail()
            word = self._word()
            if word.span.start == word.span.end:
                self._position += 1
            else:
                call.others.append(word)
        self._position += len(end)

    def _redirection(self, operator: re.Match[str], call: Call) -> None:
        self._position = operator.end()
        if operator[1] in _BASH_OPERATORS:
            self._note_bash(operator[1])
        self._next()
        target = self._word()
        (self._here_documents if operator[1] in ("<<", "<<-") else call.redirections).append((operator[1], target))

    def _word(self) -> Word:
        start = self._position
        pieces: list[Piece] = []
        while sign := self._text[self._position : self._position + 1]:
            if self._text.startswith(("<(", ">("), self._position):
                self._note_bash(f"{sign}(")
                self._position = inside = self._position + 2
                self.commands(")")
                if sign == "<":
                    self._note_substitution(Span(inside, self._position - 1))
                pieces.append(Piece(Role.COMPUTED))
            elif sign == "(" and _ASSIGNMENT.fullmatch(self._text, start, self._position):
                self._note_bash("=(")
                self._words_before(")")
            elif sign in " \t\n;&|()<>" or (sign == "`" and self._is_in_backquotes):
                break
            else:
                pieces += self._pieces(is_quoted=False)
        return Word(Span(start, self._position), pieces)

    def _note_substitution(self, span: Span) -> None:
        if self._text[slice(*span)].strip():
            self._outline.substitutions.append(span)

    def _note_capture(self, span: Span) -> None:
        self._outline.captures.append(span)

    def _pieces(self, *, is_quoted: bool) -> list[Piece]:
        """Read some letters of a word, or one character with all that it opens."""
        start = self._position
        letters = self._match(_LETTERS)[0]
        self._position += len(letters)
        if letters == "\\":
            escaped = self._text[self._position : self._position + 1]
            self._position += len(escaped)
            is_kept = is_quoted and escaped not in '$`"\\\n'
            return [Piece(Role.QUOTED, letters + escaped if is_kept else escaped.strip("\n"))]
        if letters == HOLE:
            return [self._hole(start, '"' if is_quoted else "")]
        if letters == "$":
            return self._expansion(is_quoted=is_quoted)
        if letters == "`":
            self._backquotes()
            return [Piece(Role.COMPUTED)]
        if letters == '"':
            return [Piece(Role.QUOTED), *self._pieces_before('"', is_quoted=True)]
        if letters == "'" and not is_quoted:
            return self._single_quotes()
        return [Piece(Role.QUOTED if is_quoted else Role.PLAIN, letters)]

    def _hole(self, position: int, quote: str) -> Piece:
        self._outline.holes[position] = quote
        return Piece(Role.VALUE, hole=self._text.count(HOLE, 0, position))

    def _expansion(self, *, is_quoted: bool) -> list[Piece]:
        """Read what follows a dollar sign."""
        start = self._position
        if of_bash := _BASH_EXPANSION.match(self._text, start - 1):
            self._note_bash(of_bash[0])
        elif not is_quoted and self._text.startswith("'", start):
            self._note_bash("$'")
        if variable := _VARIABLE.match(self._text, start - 1):
            self._position = variable.end()
            return [Piece(Role.VARIABLE, variable[1] or variable[2])]
        if self._text.startswith("((", self._position):
            self._arithmetic(is_quoted=True)
            if of_bash := _BASH_ARITHMETIC.search(self._text, start, self._position):
                self._note_bash(of_bash[0])
        elif self._text.startswith("(", self._position):
            self._position += 1
            self.commands(")")
            self._note_capture(Span(start + 1, self._position - 1))
        elif self._text.startswith("{", self._position):
            self._pieces_before("}", is_quoted=is_quoted)
        else:
            return [Piece(Role.PLAIN, "$")]
        return [Piece(Role.COMPUTED)]

    def _pieces_before(self, end: str, *, is_quoted: bool) -> list[Piece]:
        pieces: list[Piece] = []
        while not self._text.startswith(end, self._position):
            if self._position >= len(self._text):
                self._fail()
                return pieces
            pieces += self._pieces(is_quoted=is_quoted)
        self._position += 1
        return pieces

    def _single_quotes(self) -> list[Piece]:
        start, end = self._position, self._text.find("'", self._position)
        if end < 0:
            self._fail()
            end = len(self._text)
        self._outline.single_quotes[start] = end
        self._position = min(end + 1, len(self._text))
        pieces = []
        while (hole := self._text.find(HOLE, start, end)) >= 0:
            pieces += [Piece(Role.QUOTED, self._text[start:hole]), self._hole(hole, "'")]
            start = hole + 1
        return [*pieces, Piece(Role.QUOTED, self._text[start:end])]

    def _arithmetic(self, *, is_quoted: bool) -> None:
        depth = 0
        while sign := self._text[self._position : self._position + 1]:
            depth += (sign == "(") - (sign == ")")
            self._pieces(is_quoted=is_quoted)
            if not depth:
                return
        self._fail()

    def _backquotes(self) -> None:
        inside = self._match(_BACKQUOTED)
        if not self._text.startswith("`", inside.end()):
            self._fail()
        if re.search(r'\\[`$\\"]', inside[0]):  # The shell removes these backslashes before it reads the rest.
            self._read_loosely(Span(*inside.span()))
        else:
            self._is_in_backquotes = True
            self.commands("`")
            self._note_capture(Span(*inside.span()))
            self._is_in_backquotes = False
        self._position = min(inside.end() + 1, len(self._text))

    def _read_loosely(self, span: Span) -> None:
        _LooseParser(self._text[: span.end], self._outline, span.start).commands("")

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str]:
        found = pattern.match(self._text, self._position)
        assert found is not None, (pattern, self._position)
        return found

    def _next(self) -> str:
        """Skip blanks and a comment. Returns the operator or the unquoted word that follows, else one character."""
        blanks = self._match(_BLANKS)
        self._position = blanks.end()
        if blanks[1]:
            self._outline.comments[blanks.start(1)] = blanks.end()
        found = _OPERATOR.match(self._text, self._position) or _PLAIN_WORD.match(self._text, self._position)
        if found and found[0] in _BASH_OPERATORS:
            self._note_bash(found[0])
        return found[0] if found else self._text[self._position : self._position + 1]

    def _accept(self, *tokens: str) -> str:
        """Read the next token if it is one of these, and return it."""
        token = self._next()
        if token not in tokens:
            return ""
        self._position += len(token)
        return token

    def _next_after_lines(self) -> str:
        """As `_next`, after all ends of lines and their here-documents."""
        while self._accept("\n"):
            documents, self._here_documents = self._here_documents, []
            for operator, delimiter in documents:
                self._here_document(operator, delimiter)
        return self._next()

    def _here_document(self, operator: str, delimiter: Word) -> None:
        written = self._text[slice(*delimiter.span)]
        plain = re.sub(r"['\"\\]", "", written)
        last_line = re.compile(("^\t*" if operator == "<<-" else "^") + re.escape(plain) + r"$\n?|\Z", re.MULTILINE)
        found = last_line.search(self._text, self._position)
        assert found is not None
        self._outline.documents.append(content := Span(self._position, found.start()))
        self._read_loosely(content)
        while plain == written and self._position < content.end:  # The shell runs its `$(...)`.
            if self._text[self._position] == '"':
                self._position += 1
            else:
                self._pieces(is_quoted=True)
        self._position = found.end()


class _LooseParser(_Parser):
    """Reads any text, as commands between operators. It finds no pipes."""

    def __init__(self, text: str, found: Outline, start: int = 0) -> None:
        super().__init__(text, found, start)
        self._calls = found.loose_calls

    def _fail(self) -> None:
        """What is still open ends with the text."""

    def _note_substitution(self, span: Span) -> None:
        """The text must not be rewritten."""

    def _note_capture(self, span: Span) -> None:
        """The text must not be rewritten."""

    def _note_bash(self, piece: str) -> None:
        """A here-document may be in any language."""
        if not self._outline.documents:
            super()._note_bash(piece)

    def commands(self, *ends: str) -> str:
        """As for all parsers."""
        while (token := self._next_after_lines()) and token not in ends:
            start = self._position
            if token == "(":
                self._position += 1
                self.commands(")")
            elif self._call()[1] == start:
                self._position += len(token)
        self._position += len(token)
        return token
