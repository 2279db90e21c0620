"""Commands mean what their author meant: bash, `strict`, options in one text, `$memory`, the command in a failure."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from meshflow.core.run import notes
from meshflow.models import Dag, job_needs, task_notes
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.needs import Needs
from meshflow.system.bash_syntax import bash_syntax, shell_for
from meshflow.tasks import ShellTask, command_step
from meshflow.tasks.step_result import StepFailed
from meshflow.tasks.variables import UnresolvedName
from tests.tasks.test_shell_task import Run, said


@pytest.mark.parametrize(
    "text",
    [
        "sh -c 'exit 3' &> /dev/null || echo $?",
        "echo a >&2 |& wc -l",
        "if [[ a == a* ]]; then echo yes; fi",
        "cat <(echo a) | cat",
        "cat <<< a",
        "a=(x y); echo ${a[1]}",
        "a=x; a+=y; echo $a",
        "echo a.{x,y}",
        "echo {1..3}",
        "echo $'a\\tb'",
        "source /dev/null && echo a",
        "echo -e 'a\\tb'",
        "x=abc; echo ${x//b/c}",
        'x=abc; echo "${x:1:1}"',
        "(( (1 + 2) > 2 )) && echo a",
        "for ((i = 0; i < 2; i++)); do echo $i; done",
        "[ a == a ] && echo a",
        "set -euo pipefail; echo a | cat",
        "function f { echo a; }; f",
        "echo ${RANDOM:+a}",
        "echo $((2 ** 3))",
        "echo a >& /dev/null; echo b",
    ],
)
@pytest.mark.parametrize("strict", [False, True])
def test_the_syntax_of_bash_means_what_it_means_there(run: Run, text: str, strict: bool) -> None:
    meant = subprocess.run(["bash", "-c", text], capture_output=True, text=True, check=True).stdout
    assert bash_syntax(text)
    assert said(run, text.replace("$", "$$"), strict=strict) == meant.rstrip("\n")


@pytest.mark.parametrize(
    "text",
    [
        "awk '{print $1,$2}' a > b 2>&1",
        "echo 'a &> b' \"[[ {a,b} ]]\" # <(a)",
        "python <<'E'\nsource = {1,2}\nx = a<<<b\nE\n",
        "echo ${a:-b} ${a%.*} ${#a} $((1 + 2)) >&2",
        'find . -exec ls {} + | grep "a$"',
        "UID=$(id -u); echo $UID ${UID}",
        "[ a = b ] && echo -n source",
    ],
)
def test_other_texts_stay_with_sh_and_keep_their_fingerprints(text: str) -> None:
    assert shell_for(text) == ("/bin/sh",)
    assert "_shell" not in ShellTask("a", text.replace("$", "$$")).fingerprint_parts()


def test_without_bash_the_cause_is_named(tmp_path: Path) -> None:
    words = [word.replace("/bin/bash", f"{tmp_path}/bash") for word in shell_for("a &> b")]
    ended = subprocess.run([*words, "-c", "a &> b"], env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    assert (ended.returncode, "needs bash because of `&>`" in ended.stderr) == (127, True)


def test_only_what_runs_in_another_way_has_another_fingerprint() -> None:
    block, line = ShellTask("a", "a; b"), ShellTask("a", "a | b && c")
    assert "_shell" in ShellTask("a", "a &> b").fingerprint_parts()
    assert block.options(strict=True).fingerprint_parts() != block.fingerprint_parts()
    assert block.options(strict=True).options(strict=False).fingerprint_parts() == block.fingerprint_parts()
    assert line.options(strict=True).fingerprint_parts() == line.fingerprint_parts()


@pytest.mark.parametrize("first", ["", "[[ a ]]\n"])
@pytest.mark.parametrize(
    "line",
    [
        "false",
        "false | cat",
        "false && true",
        "true && false | cat && true",
        "(false; true)",
        "{ false; true; } | cat",
        "echo $$(false)",
        'export a="`false; true`"',
        "for a in 1 2; do [ $$a = 2 ]; done",
        "f() { false && true; true; }; f",
    ],
)
def test_strict_ends_a_block_at_a_failed_line(run: Run, first: str, line: str) -> None:
    with pytest.raises(StepFailed) as failure:
        said(run, f"{first}{line}\necho behind", strict=True)
    assert "behind" not in failure.value.result.stdout[0]


@pytest.mark.parametrize("first", ["", "[[ a ]]\n"])
@pytest.mark.parametrize(
    "line",
    [
        "yes | head -1",
        "a=$$(yes | head -1)",
        "false || true",
        "false && true || true",
        "[ -f /nothing ] && false",
        "if false && true; then :; fi",
        "a=$$(false) || true",
        "echo $$(grep -c a /dev/null)",
        "cat <<E && true\n$$(echo a)\nE",
        "set +e; false && true",
    ],
)
def test_strict_goes_on_after_what_is_no_failure(run: Run, first: str, line: str) -> None:
    assert said(run, f"{first}{line}\necho behind", strict=True).endswith("behind")


def test_a_block_is_warned_of_once_unless_its_author_has_chosen(caplog: pytest.LogCaptureFixture) -> None:
    command_step._warned.clear()
    chosen = [ShellTask("a", "a; b", strict=False), ShellTask("b", "set -eu\nb"), ShellTask("c", "\na |\nb && c\n")]
    dag = Dag("dag")
    dag.define(dict.fromkeys([*chosen, ShellTask("d", "a\nb"), ShellTask("d_2", "a\nb")]))
    dag.spec()
    assert [message[:20] for message in caplog.messages] == ["task 'd' has several"]


@pytest.mark.parametrize(
    ("value", "words", "doubt"),
    [
        ("-k 19 -R 'a b'", "<-k><19><-R><a b>", "one argument"),
        ("", "", ""),
        (None, "", "None"),
        (float("nan"), "", "NaN"),
    ],
)
def test_a_doubtful_value_gets_a_note_with_a_spelling_that_works(
    run: Run, data: MultiTaskData, value: Any, words: str, doubt: str
) -> None:
    data["extra"] = value
    task_notes.take()
    assert (
        said(run, "printf '<%s>' ${*extra} end") == said(run, ["printf", "<%s>", "${*extra}", "end"]) == f"{words}<end>"
    )
    assert not task_notes.take()
    said(run, "echo $extra")
    sentences = [*notes.sentences(task_notes.take())]
    assert [doubt in each and "$extra of task 'task'" in each for each in sentences] == [True] * bool(doubt)


def test_a_value_may_end_a_range(run: Run, data: MultiTaskData) -> None:
    data["n"] = 3
    assert said(run, "echo {1..$n}") == "1 2 3"


def test_memory_is_what_was_granted_unless_a_value_has_the_name(
    run: Run, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UnresolvedName, match="give the task memory="):
        said(run, "echo $memory")
    monkeypatch.setattr(job_needs, "granted", Needs(memory_bytes=2**31))
    assert said(run, "echo -Xmx${memory}m", memory="1 GB") == "-Xmx2048m"
    data["memory"] = "own"
    assert said(run, "echo $memory", memory="1 GB") == "own"


def test_a_failure_shows_the_command_without_secrets(run: Run, data: MultiTaskData) -> None:
    data["file"], data["api_token"], data["url"], data["many"] = "a b", "hush", "ftp://me:hush@lab/a", ["word"] * 999
    with pytest.raises(StepFailed, match=r"command: false 'a b' .* \[\.\.\.\] .* word end\)") as failure:
        said(run, "false $file $api_token $url $many end")
    assert "hush" not in str(failure.value)


def test_here_document_without_an_end_gets_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    ShellTask("whole", "cat <<EOF\na\nEOF", strict=True)._check_for_mistakes()
    assert not caplog.text
    ShellTask("indented", "cat <<EOF\n  a\n  EOF\n  echo b", strict=True)._check_for_mistakes()
    assert "a here-document of task 'indented' has no end" in caplog.text
