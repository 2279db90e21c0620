"""What can be set, sent, seen and called is in the documents; a name that is missing there fails here.

In PROTOCOL.md each message, and each part of one, has a heading that contains its name. The text up to the next heading
names its fields, written as code. Elsewhere it is enough that a name stands in one of the documents, names of settings
and options written as code. Settings that users cannot change have docstrings instead.
"""

import ast
import functools
import itertools
import re
import typing
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import click
import pytest

from meshflow import errors
from meshflow.protocol.events import Event
from meshflow.protocol.messages import Message
from meshflow.protocol.structs import TAGS
from meshflow.protocol.wire import PROTOCOL_VERSION
from tests.protocol_table import table
from tests.source_tree import ROOT, modules

PARTS_OF_MESSAGES = (*range(60), *range(120, 140), *range(180, 185), *range(205, 210), *range(213, 220), 247)
"""Tags of messages and their parts; the rest is of what stores and voters keep, and what stores are asked."""

HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
FENCE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`[^`\n]+`")
WORD = re.compile(r"-{0,2}\w[\w-]*")


def document(name: str) -> str:
    """The text of a document in the root of the repository."""
    path = ROOT / name
    if not path.is_file():
        pytest.fail(f"{name} does not exist", pytrace=False)
    return path.read_text()


@functools.cache
def all_documents() -> str:
    """The text of all documents, one after the other."""
    names = ["README.md", "ARCHITECTURE.md", "PROTOCOL.md", "CONTRIBUTING.md", "docs/internals/chaos.md"]
    names += [path.relative_to(ROOT).as_posix() for path in sorted((ROOT / "docs").glob("*.md"))]
    return "\n".join(map(document, names))


def words_in_code(text: str) -> dict[str, None]:
    """The words that stand in code spans and code blocks, options with their dashes."""
    code = FENCE.findall(text) + SPAN.findall(FENCE.sub("", text))
    return dict.fromkeys(word for part in code for word in WORD.findall(part))


def require(missing: list[str], where: str) -> None:
    """Fail with all that is missing, if anything is."""
    if missing:
        pytest.fail(f"not in {where}:\n" + "\n".join(missing), pytrace=False)


def section_of(name: str, text: str) -> str | None:
    """The text below the heading that contains `name`, or None if there is no such heading."""
    parts = HEADING.split(text)
    for heading, body in zip(parts[1::2], parts[2::2], strict=True):
        if name in WORD.findall(heading):
            return body
    return None


# --- what is sent ---


@pytest.mark.parametrize("tag", [tag for tag in TAGS if tag in PARTS_OF_MESSAGES], ids=lambda tag: TAGS[tag].__name__)
def test_the_protocol_describes_the_message_with_its_tag_and_fields(tag: int) -> None:
    cls = TAGS[tag]
    section = section_of(cls.__name__, document("PROTOCOL.md"))
    if section is None:
        pytest.fail(f"PROTOCOL.md has no heading with {cls.__name__} (tag {tag}) in it", pytrace=False)
    words = words_in_code(section)
    require(
        [each for each in typing.get_type_hints(cls) if each not in words], f"the section of {cls.__name__}, as code"
    )


def test_the_protocol_lists_every_tag() -> None:
    """In a table that is made of the classes."""
    if table() not in document("PROTOCOL.md"):
        pytest.fail("the table of tags in PROTOCOL.md is old; run python -m tests.protocol_table", pytrace=False)


def test_the_protocol_names_its_version() -> None:
    require([text for text in [f"version {PROTOCOL_VERSION}"] if text not in document("PROTOCOL.md")], "PROTOCOL.md")


def test_every_message_tag_is_in_message_range() -> None:
    """So that the tests above leave none out."""
    tags = {cls: tag for tag, cls in TAGS.items()}
    assert all(tags[cls] in PARTS_OF_MESSAGES for cls in typing.get_args(Message))


# --- what happens ---


def test_every_event_is_in_a_document() -> None:
    words = dict.fromkeys(WORD.findall(all_documents()))
    require([cls.__name__ for cls in typing.get_args(Event) if cls.__name__ not in words], "any document")


# --- what can be set ---


def settings(*, of_users: bool) -> Iterator[tuple[str, bool]]:
    """`class.field` and whether it has a docstring, of the settings that users write, or of all others."""
    for module in modules().values():
        for node in ast.walk(module.tree):
            is_settings = isinstance(node, ast.ClassDef) and node.name.endswith("Settings")
            if is_settings and module.inside.startswith("config/") == of_users:
                for field, following in itertools.zip_longest(node.body, node.body[1:]):
                    if isinstance(field, ast.AnnAssign) and not ast.unparse(field.annotation).endswith("Settings"):
                        yield f"{node.name}.{ast.unparse(field.target)}", isinstance(following, ast.Expr)


@pytest.mark.slow
def test_every_setting_of_users_is_in_the_manual() -> None:
    words = words_in_code(document("docs/configuration.md"))
    names = [name for name, _ in settings(of_users=True)]
    assert "MeshSettings.bind" in names
    require([name for name in names if name.rpartition(".")[2] not in words], "docs/configuration.md, as code")


@pytest.mark.slow
def test_every_other_setting_has_a_docstring() -> None:
    require([name for name, has_docstring in settings(of_users=False) if not has_docstring], "a docstring")


# --- what can be called ---


@functools.cache
def commands() -> dict[str, click.Command]:
    """`{what to type: command}` of the whole command line, hidden commands too."""
    app = import_module("meshflow.cli.app")
    found: dict[str, click.Command] = {}

    def visit(typed: str, command: click.Command) -> None:
        found[typed] = command
        if isinstance(command, click.Group):
            context = click.Context(command)
            for name in list(app.COMMANDS) if command is app.cli else command.list_commands(context):
                inner = command.get_command(context, name)
                assert inner is not None, f"{typed} lists {name}, but has no such command"
                visit(f"{typed} {name}", inner)

    visit("meshflow", app.cli)
    return found


def test_every_command_is_in_a_document() -> None:
    text = all_documents()
    require([typed for typed in commands() if not re.search(rf"\b{re.escape(typed)}\b", text)], "any document")


def test_every_option_is_in_a_document() -> None:
    words = words_in_code(all_documents())
    require(
        [
            f"{typed} {max(option.opts, key=len)}"
            for typed, command in commands().items()
            for option in command.params
            if isinstance(option, click.Option) and max(option.opts, key=len) not in words
        ],
        "any document, as code",
    )


# --- what can be imported ---

PUBLIC = (
    "",
    ".containers",
    ".executors",
    ".flows",
    ".flowserv",
    ".models",
    ".notebooks",
    ".queue",
    ".tasks",
    ".volumes",
)
"""The packages whose `__all__` is for users."""


def reference() -> Iterator[tuple[str, str]]:
    """The module and the name of all that the site documents from docstrings."""
    parts = HEADING.split(document("docs/api.md"))
    for heading, body in zip(parts[1::2], parts[2::2], strict=True):
        for cell in re.findall(r"\| (`[\w`, ]+) \|$", body, re.MULTILINE):
            yield from ((heading.strip("`"), name) for name in WORD.findall(cell))


def is_error(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, BaseException)


def test_every_public_name_is_in_the_reference() -> None:
    """Under one of the modules that offer it. A name in the reference that does not exist fails here too."""
    listed = {(name, id(getattr(import_module(module), name))) for module, name in reference()}
    packages = [import_module(f"meshflow{each}") for each in PUBLIC]
    offered = [(package, name) for package in packages for name in package.__all__]
    offered += [(errors, cls.__name__) for cls in vars(errors).values() if is_error(cls)]
    missing = [f"{at.__name__}.{name}" for at, name in offered if (name, id(getattr(at, name))) not in listed]
    require(missing, "docs/api.md")


# --- the pages ---

LINK = re.compile(r"\]\((?!https?:)([^)#]*)(?:#([^)]*))?\)")


def pages() -> list[Path]:
    """All pages of the site."""
    return [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "benchmarks/README.md"]


def anchors(page: Path) -> list[str]:
    """What links call the headings of a page."""
    headings = HEADING.findall(FENCE.sub("", page.read_text()))
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def test_the_manual_has_fewer_than_60000_words() -> None:
    """Counted as by `wc -w`. CONTRIBUTING.md says how to make room."""
    assert sum(len(page.read_text().split()) for page in [ROOT / "README.md", *ROOT.glob("docs/*.md")]) < 60_000


def test_the_architecture_has_at_most_3000_words() -> None:
    """Counted as by `wc -w`. Details belong in docs/internals/."""
    assert len(document("ARCHITECTURE.md").split()) <= 3000


def test_every_page_is_in_the_navigation_once() -> None:
    front_page = ROOT / "docs/index.md"
    listed = [
        (index.parent / link).resolve()
        for index in (front_page, ROOT / "docs/internals/index.md")
        for link in re.findall(r"^\| \[.*?\]\((.*?)\)", index.read_text(), re.MULTILINE)
    ]
    assert sorted([front_page, *listed]) == sorted(pages())


def test_every_link_leads_to_a_file_and_a_heading() -> None:
    broken = []
    for page in pages():
        for file, anchor in LINK.findall(SPAN.sub("", FENCE.sub("", page.read_text()))):
            target = page.parent / file if file else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {file}#{anchor}")
    require(broken, "the repository")


def test_the_tests_that_pages_name_exist() -> None:
    named = re.findall(
        r"`(?:tests/)?((?:\w+/)*test_\w+\.py)`", document("docs/internals/failure-tests.md") + document("SECURITY.md")
    )
    assert named
    require([name for name in named if not (ROOT / "tests" / name).is_file()], "tests/")


def test_architecture_and_internals_name_only_files_that_exist() -> None:
    files = [path.as_posix() for folder in ("meshflow", "tests") for path in (ROOT / folder).rglob("*.py")]
    missing = [
        f"{page.relative_to(ROOT)}: {name}"
        for page in [ROOT / "ARCHITECTURE.md", *ROOT.glob("docs/internals/*.md")]
        for name in re.findall(r"`([\w/]+\.py)`", page.read_text())
        if not any(file.endswith(f"/{name}") for file in files)
    ]
    require(missing, "the repository")
