"""The typed fields of jobs against the texts that version 0.4.0 writes and reads."""

import pytest

from meshflow.ids import RunId
from meshflow.protocol import job_adapter
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.inbox import SentValue, ValueWait
from meshflow.protocol.needs import NO_NEEDS, Loan, Needs

DIRECTIVES = {
    (): NO_DIRECTIVES,
    ("fit", "plot all"): Directives(again=("fit", "plot all")),
    ("/only sample=a b", "/only lane=1"): Directives(only=("sample=a b", "lane=1")),
    ("/other versions",): Directives(needs_same_versions=True),
    ("/trace",): Directives(is_traced=True),
    ("/probe",): Directives(is_probe=True),
    ("/remake",): Directives(must_run=True),
    ("/last",): Directives(is_last=True),
    ("/first attempt 2",): Directives(first_attempt=2),
    ("/may lend",): Directives(may_lend=True),
    ("/unbuilt",): Directives(is_unbuilt=True),
    ("/sole input a/1",): Directives(sole_input="a/1"),
    ('/wait ["ok",1.5,null,"send",true,["ok","yes",false,"","ann",""],0,"",false,"","",0.0]',): Directives(
        wait=ValueWait("ok", 1.5, None, "send", True, SentValue("ok", "yes", False, user="ann"), 0)
    ),
    ("fit", "/only a=1", "/probe"): Directives(again=("fit",), only=("a=1",), is_probe=True),
}

NEEDS = {
    "": NO_NEEDS,
    "cpus=1": Needs(cpus=1),
    "cpus=4 memory=1073741824 gpus=2 duration=60": Needs(cpus=4, memory_bytes=1 << 30, gpus=2, duration_s=60),
    "gpus=1 api.v2:eu/west-1=3 detector=1": Needs(gpus=1, named=(("api.v2:eu/west-1", 3), ("detector", 1))),
    "cpus=2 a2=1 a^f00=2 b=1": Needs(cpus=2, named=(("a2", 1), ("b", 1)), borrowed=(Loan("a", 2, "f00"),)),
    "a2^ba5=1 a^f00=1": Needs(borrowed=(Loan("a", 1, "f00"), Loan("a2", 1, "ba5"))),
}


@pytest.mark.parametrize("words", DIRECTIVES, ids=str)
def test_directives_are_read_and_written_as_their_words(words: tuple[str, ...]) -> None:
    assert job_adapter.read_directives(words) == DIRECTIVES[words]
    assert job_adapter.write_directives(DIRECTIVES[words]) == words


def test_the_wait_of_the_previous_release_is_read() -> None:
    word = '/wait ["ok",1.5,null,"send",true,["ok","yes",false,"","ann"],0,""]'
    assert job_adapter.read_directives((word,)) in [each for each in DIRECTIVES.values() if each.wait]


@pytest.mark.parametrize("name", Directives.__struct_fields__)
def test_every_directive_has_fixed_words(name: str) -> None:
    assert any(getattr(directives, name) for directives in DIRECTIVES.values())


@pytest.mark.parametrize("text", NEEDS)
def test_needs_are_read_and_written_as_their_text(text: str) -> None:
    assert job_adapter.read_needs(text) == NEEDS[text]
    assert job_adapter.write_needs(NEEDS[text]) == text
    assert bool(NEEDS[text]) == bool(text)


@pytest.mark.parametrize("rest", ["gpus=-1", "gpus=0 a=0 b^f00=0", f"memory={10**19}", "detector#0 ~60.0 @0,1"])
def test_words_without_an_amount_are_left_out(rest: str) -> None:
    assert job_adapter.read_needs(f"cpus=2 {rest}") == Needs(cpus=2)


@pytest.mark.parametrize(
    ("text", "rows"),
    [("", []), (" ", [NO_NEEDS]), ("cpus=2\n \ngpus=1", [Needs(cpus=2), NO_NEEDS, Needs(gpus=1)])],
)
def test_the_needs_of_rows_are_lines(text: str, rows: list[Needs]) -> None:
    assert job_adapter.read_row_needs(text) == rows
    assert job_adapter.write_row_needs(rows) == text


def test_an_owner_and_a_node_of_different_versions_name_the_same_lender() -> None:
    lent = job_adapter.read_needs("cpus=2 lamp^f00=1 stage=2").lent_by(RunId("r/d:1"), 3, 2)
    assert job_adapter.write_loans(lent) == "lamp^2255f526d2881165=1 stage^2255f526d2881165=2"
    assert job_adapter.read_loans("lamp^2255f526d2881165=1 stage^2255f526d2881165=2") == lent
    called = job_adapter.read_needs("gpus=1 lamp=2 stage=1")
    assert job_adapter.write_needs(called.borrowing(lent)) == "gpus=1 lamp=2 stage^2255f526d2881165=1"
    assert called.borrowing(lent).declared == called
