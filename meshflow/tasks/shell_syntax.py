"""Finds the pipes in a text for the shell, and whether the text itself looks at their exit codes.

It reads the grammar of POSIX, and those additions of bash in which `|` is no pipe. It only finds positions, and runs
nothing.
"""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

_BLANKS = r"(?:[ \t]|\\\n)*(?:#[^\n]*)?"
_OPERATOR = re.compile(r"&&|\|\||;;&|;;|;&|\|&|[;|()\n]|&(?!>)")
_REDIRECTION = re.compile(r"\d*(<<<|<<-|<<|>>|<&|>&|<>|>\||&>>?|[<>](?!\())")
_PLAIN_WORD = re.compile(r"[^\s;&|()<>'\"\\$`]+(?=[\s;&|()<>`]|\Z)")
_ASSIGNMENT = re.compile(r"\w+\+?=")
_FUNCTION = re.compile(r"(?:function[ \t]+([\w.:-]+)(?:[ \t]*\(\))?|([\w.:-]+)[ \t]*\([ \t]*\))")
_ENDS_OF_LISTS = ("", ")", "`", "}", ";;", ";&", ";;&", "then", "elif", "else", "fi", "do", "done", "esac")


class ShellSyntaxError(Exception):
    """The text has a syntax error, or a syntax that is not known here."""


class Span(NamedTuple):
    """A piece of the text."""

    start: int
    end: int


class Part(NamedTuple):
    """One command of a pipe."""

    span: Span
    program: str
    """Its program without the folder; for a group or a loop, the last one in it. Empty if there is none."""
    stderr_join: Span | None = None
    """The `&` of a `|&` behind it, by which its standard error goes into the pipe too."""


@dataclass(slots=True)
class Outline:
    """What a text consists of."""

    pipes: list[list[Part]] = field(default_factory=list)
    calls: list[tuple[str, list[Span]]] = field(default_factory=list)
    """The simple commands: their programs as in `Part`, and their words from the program on."""
    tested: list[Span] = field(default_factory=list)
    """The conditions, and the commands that are followed by `||`, or by a command with `$?`."""
    background: list[Span] = field(default_factory=list)
    functions: dict[str, Span] = field(default_factory=dict)
    substitutions: list[Span] = field(default_factory=list)
    """The commands within each `<(...)`."""


def outline(text: str) -> Outline:
    """The outline of a text for the shell.

    Raises:
        Unreadable: the text is not understood.
    """
    found = Outline()
    try:
        _Parser(text, found).commands("")
    except RecursionError:
        raise ShellSyntaxError from None
    return found


class _Parser:
    """Reads by recursive descent. Each method begins at `at`, and moves it behind what it has read."""

    def __init__(self, text: str, found: Outline) -> None:
        self._text = text
        self._outline = found
        self._position = 0
        self._program = ""
        self._here_documents: list[tuple[str, str]] = []
        """The operators and delimiters of the here-documents that begin on the next line."""
        self._is_in_backquotes = False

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
            before = Span(start, self._position)
            if self._accept(";", "&") == "&":
                self._outline.background.append(before)
        if token not in ends:
            raise ShellSyntaxError
        self._position += len(token)
        return token

    def _alternatives(self) -> None:
        start = self._position
        self._pipe()
        while operator := self._accept("&&", "||"):
            if operator == "||":
                self._outline.tested.append(Span(start, self._position))
            self._next_after_lines()
            self._pipe()

    def _pipe(self) -> None:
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

    def _part(self) -> Part:
        token = self._next()
        start = self._position
        if function := _FUNCTION.match(self._text, start):
            self._position = function.end()
            self._next_after_lines()
            body = self._outline.functions[function[1] or function[2]] = self._part().span
            return Part(Span(start, body.end), "")
        is_compound = self._compound(token)
        end = self._position
        words: list[Span] = []
        while True:
            self._next()
            if not self._redirection():
                word = self._word()
                if word.start == word.end:
                    break
                if words or not _ASSIGNMENT.match(self._text, word.start):
                    words.append(word)
            end = self._position
        if end == start or (is_compound and words):
            raise ShellSyntaxError
        if not is_compound:
            self._program = self._text[slice(*words[0])].rpartition("/")[2].strip("'\"\\") if words else ""
            self._outline.calls.append((self._program, words))
        return Part(Span(start, end), self._program)

    def _compound(self, token: str) -> bool:
        """Read a group, a condition or a loop, if `token` begins one."""
        if token not in ("(", "{", "if", "while", "until", "for", "case", "[["):
            return False
        if self._text.startswith("((", self._position) and re.match(r"\(\([^()]*\)\)", self._text[self._position :]):
            self._arithmetic()
            return True
        self._position += len(token)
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
        while (token := self._next_after_lines()) != end:
            if not token:
                raise ShellSyntaxError
            word = self._word()
            self._position += word.start == word.end
        self._position += len(end)

    def _redirection(self) -> bool:
        found = _REDIRECTION.match(self._text, self._position)
        if found is None:
            return False
        self._position = found.end()
        self._next()
        target = self._word()
        if found[1] in ("<<", "<<-"):
            self._here_documents.append((found[1], self._text[slice(*target)]))
        return True

    def _word(self) -> Span:
        start = self._position
        while sign := self._text[self._position : self._position + 1]:
            if self._text.startswith(("<(", ">("), self._position):
                self._position = inside = self._position + 2
                self.commands(")")
                if sign == "<" and self._text[inside : self._position - 1].strip():
                    self._outline.substitutions.append(Span(inside, self._position - 1))
            elif sign == "(" and _ASSIGNMENT.fullmatch(self._text, start, self._position):
                self._words_before(")")
            elif sign in " \t\n;&|()<>" or (sign == "`" and self._is_in_backquotes):
                break
            else:
                self._piece(is_quoted=False)
        return Span(start, self._position)

    def _piece(self, *, is_quoted: bool) -> None:
        """Read a character of a word, or all that it opens."""
        opened = self._text[self._position : self._position + 3]
        self._position += 1
        if opened.startswith("\\"):
            self._position += 1
        elif opened == "$((":
            self._arithmetic()
        elif opened.startswith("$("):
            self._position += 1
            self.commands(")")
        elif opened.startswith("${"):
            self._pieces_before("}", is_quoted=is_quoted)
        elif opened.startswith("`"):
            self._backquotes()
        elif opened.startswith('"'):
            self._pieces_before('"', is_quoted=True)
        elif opened.startswith("'") and not is_quoted:
            self._position = self._match(r"[^']*'").end()

    def _pieces_before(self, end: str, *, is_quoted: bool) -> None:
        while not self._text.startswith(end, self._position):
            if self._position >= len(self._text):
                raise ShellSyntaxError
            self._piece(is_quoted=is_quoted)
        self._position += 1

    def _arithmetic(self) -> None:
        depth = 0
        while sign := self._text[self._position : self._position + 1]:
            depth += (sign == "(") - (sign == ")")
            self._piece(is_quoted=True)
            if not depth:
                return
        raise ShellSyntaxError

    def _backquotes(self) -> None:
        inside = self._match(r"(?:[^`\\]|\\.)*`")
        if not re.search(r'\\[`$\\"]', inside[0]):  # The shell removes these backslashes before it reads the rest.
            self._is_in_backquotes = True
            self.commands("`")
            self._is_in_backquotes = False
        self._position = inside.end()

    def _match(self, pattern: str) -> re.Match[str]:
        found = re.compile(pattern, re.DOTALL).match(self._text, self._position)
        if found is None:
            raise ShellSyntaxError
        return found

    def _next(self) -> str:
        """Skip blanks and a comment. Returns the operator or the unquoted word that follows, else one character."""
        self._position = self._match(_BLANKS).end()
        found = _OPERATOR.match(self._text, self._position) or _PLAIN_WORD.match(self._text, self._position)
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

    def _here_document(self, operator: str, delimiter: str) -> None:
        plain = re.sub(r"['\"\\]", "", delimiter)
        is_over = False
        while not is_over and self._position < len(self._text):
            line = self._match(r"[^\n]*")[0]
            is_over = (line.lstrip("\t") if operator == "<<-" else line) == plain
            if is_over or plain != delimiter:
                self._position += len(line)
            while (sign := self._text[self._position : self._position + 1]) not in ("\n", ""):
                if sign == '"':
                    self._position += 1
                else:
                    self._piece(is_quoted=True)
            self._position = min(self._position + 1, len(self._text))
