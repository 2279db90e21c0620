"""What was public in a release stays (`public_api.py`), and nothing becomes public by accident."""

import inspect
import re

import pytest

from tests.public_api import DOCS, entries_of, listing, released
from tests.source_tree import refuse

RELEASED = released()

RENAMED = {"timeout_s": "timeout"}
"""These parameters have a new name at their position. The former one is still a keyword."""


@pytest.fixture(scope="module")
def today() -> dict[str, str]:
    """With the names that the manual now teaches from another module."""
    found = listing()
    for name in RELEASED.keys() - found.keys():
        if place := re.fullmatch(r"([\w.]+):(\w+)", name):
            found.update(entries_of(*place.groups()))
    return found


def misfit(before: str, now: str) -> str:
    """Why a call that fits the parameters `before` does not fit those of `now`; empty: all do."""
    old, new = (inspect.signature(eval(f"lambda {text[1:-1]}: None")) for text in (before, now))
    parameters, kinds = old.parameters.values(), {each.kind for each in new.parameters.values()}
    positional = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    only_positional = [each.name for each in parameters if each.kind is each.POSITIONAL_ONLY]
    keywords = {each.name: None for each in parameters if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)}
    required = [each.name for each in parameters if each.default is each.empty]
    for each in parameters:
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) and each.kind not in kinds:
            return f"{each} is gone"
    try:
        new.bind(*only_positional, **keywords)
        new.bind(
            *(name for name in only_positional if name in required),
            **{name: None for name in keywords if name in required},
        )
        bound = new.bind_partial(*positional).arguments
    except TypeError as problem:
        return str(problem)
    for name, former in bound.items():
        if isinstance(former, str) and former not in only_positional and name not in (former, RENAMED.get(former)):
            return f"{name} has the position of {former}"
    return ""


@pytest.mark.parametrize(
    ("before", "now", "fits"),
    [
        ("(a, b=...)", "(a, b=..., c=..., *, d=...)", True),
        ("(a, /)", "(b)", True),
        ("(timeout_s=...)", "(timeout=..., *, timeout_s=...)", True),
        ("(timeout_s=...)", "(timeout=...)", False),
        ("(a, b=...)", "(a, b)", False),
        ("(a, b)", "(b, a)", False),
        ("(a, b)", "(a, *, b)", False),
        ("(a)", "(a, /)", False),
        ("(a)", "(a, *, b)", False),
        ("(a, **more)", "(a)", False),
    ],
)
def test_changed_parameters_are_noticed(before, now, fits):
    assert (not misfit(before, now)) is fits


def test_no_name_member_command_flag_setting_or_route_is_gone(today):
    refuse(f"{name} is gone" for name in RELEASED if name not in today)


def test_every_former_call_still_fits(today):
    changed = {name: now for name, now in today.items() if RELEASED.get(name) not in (None, "", now)}
    problems = {name: misfit(RELEASED[name], now) if now else "it takes none" for name, now in changed.items()}
    refuse(f"{name}{RELEASED[name]} is now {today[name]}: {problem}" for name, problem in problems.items() if problem)


def test_new_members_have_an_underscore_or_are_in_the_manual(today):
    def member(name: str) -> str:
        return name.partition(":")[2]

    known = set(map(member, RELEASED))
    manual = "\n".join(page.read_text() for page in DOCS.glob("*.md"))
    documented = set(re.findall(r"(?:`|\w\.)(?=(\w+)[`(=])", manual))
    new = {member(name) for name in today if "." in member(name)} - known
    refuse(f"{name} needs an underscore" for name in sorted(new) if name.partition(".")[2] not in documented)
