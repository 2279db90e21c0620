"""Pipes in the commands of steps, in each shell that this machine has."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from meshflow.models.task import BaseTask
from meshflow.tasks import ShellTask
from meshflow.tasks.pipes import guard_pipes
from meshflow.tasks.shell_template import ShellTemplate
from meshflow.tasks.step_result import StepFailed
from tests.patience import PATIENCE_S
from tests.skips import needs, needs_program

pytestmark = pytest.mark.slow

Shell = Callable[[str], tuple[int, str]]

PRINTER = f"{sys.executable} -S -c 'while True: print(1)'"


@pytest.fixture(params=["dash", "bash --posix", "busybox sh"])
def shell(request: pytest.FixtureRequest, tmp_path: Path) -> Shell:
    program = request.param.split()
    if shutil.which(program[0]) is None:
        pytest.skip(needs(program[0]))

    def shell(text: str) -> tuple[int, str]:
        ended = subprocess.run(
            [*program, "-c", text], cwd=tmp_path, input="", capture_output=True, text=True, timeout=PATIENCE_S
        )
        return ended.returncode, ended.stdout

    return shell


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("(exit 3) | cat", 3),
        ("echo a | (cat; exit 4) | cat >/dev/null", 4),
        ("(exit 3) | (cat; exit 4) | false", 3),
        ("exit 3 | cat; echo late", 3),
        ("set -eu\n(exit 3) |\n  # why\n  cat\necho late", 3),
        ("(exit 3) | cat && echo late; echo late", 3),
        ("(echo a; exit 3) | head -n 1 >/dev/null", 3),
        ("(exit 3) | true", 3),
        ("sh -c 'kill -9 $$' | cat", 137),
        ("grep a missing | cat", 2),
        ("sort missing | cat", 2),
        ("/bin/true $(false | cat)", 1),
        ("{ (exit 3) | cat; } >a 2>b </dev/null", 3),
        ("no-such-program | cat", 127),
        ("for n in 1 2; do (exit 3) | cat; done; echo late", 3),
        ("f() { (exit 3) | cat; :; }; f", 3),
        ("case a in b|a) (exit 3) | cat;; esac", 3),
        ("n=$( (exit 3) | cat); echo late", 3),
        (': "$(false | cat)"', 1),
        (": `false | cat`; echo late", 1),
        (": $(( $(false | wc -l) + 1 ))", 1),
        (": ${n:-$(false | cat)}", 1),
        ('cat >/dev/null <<END\n"$(false | cat)\nEND', 1),
        ("false <<'END' | cat\nit's | (\nEND\necho late", 1),
        ("false | cat & wait", 1),
        ("sh -c '(exit 3) | cat'", 3),
        ("exec 9>a 8>b; (exit 3) | cat", 3),
    ],
)
def test_failing_pipeline_stage_aborts_script(shell: Shell, text: str, code: int) -> None:
    assert shell(guard_pipes(text)) == (code, "")


@pytest.mark.parametrize(
    "text",
    [
        "yes | head -n 1",
        "set -e; yes | cat | cat | head -n 2; echo next",
        'echo "$(seq 1000000 | head -n 1)" `yes | head -n 1`',
        f"{PRINTER} | head -n 1; echo next",
        f"{PRINTER} 2>/dev/null | grep -q 1 && echo found",
        "{ yes | cat; } | head -n 1",
        "while echo a; do :; done | head -n 1",
        "echo a | grep b | wc -l",
        "echo a | LC_ALL=C /bin/grep -c b | cat",
        "ls *.csv 2>/dev/null | wc -l",
        "{ false || true; } | cat",
        "false | cat || true; echo next",
        "f() { false | cat; }; g() { f; }; g || :; echo next",
        "n=$(false | cat) || n=; echo next",
        "echo a | false; echo next",
        "echo a | (exit 5)",
        "(exit 7); echo $? | cat",
        "set -e; { false; echo never; } | cat || :",
        "echo 'a | b' \"c | d\" e\\|f $((1 | 2)) ${n:-x|y} | cat # g | h",
        "cat <<A | tr a b; cat <<-B\na | a\nA\n\tc | d\n\tB\necho a | cat",
        "echo a >| f; cat <f 2>&1 | cat >&1",
        "echo a \\\n | cat",
        "IFS=:; set -u; echo a | while read n; do echo $n; done | cat",
        "if echo a | grep -q b; then echo 1; elif ! echo a | grep -q b; then echo 2; else echo 3; fi | cat",
        "echo $(case a in (a) echo b | cat;; c) ;; esac)",
        "trap 'echo end' EXIT; echo a | cat",
        "exec 3>&1; echo a | cat >&3",
        "echo a#b done fi { } | cat",
        "yes | cat >/dev/null & kill $!; wait; echo next",
        "echo a | (",
    ],
)
def test_other_scripts_behave_as_in_plain_shell(shell: Shell, text: str) -> None:
    assert shell(guard_pipes(text)) == shell(text)


@pytest.mark.parametrize(
    "text",
    ["false | cat || echo seen", "if false | cat; then :; else echo seen; fi", "false | cat; [ $? = 1 ] && echo seen"],
)
def test_pipeline_used_as_condition_fails_without_aborting_script(shell: Shell, text: str) -> None:
    assert shell(guard_pipes(text)) == (0, "seen\n")


@needs_program("bash")
def test_bash_syntax_extensions_are_supported() -> None:
    text = (
        "function f { a=(1 2); }; f; [[ a =~ (a|b) ]] && (( 1 | 2 )) && cat <(echo ${a[1]} | cat) <<< x |& cat; "
        "for ((n = 0; n < 1; n++)); do false &>/dev/null | cat; done; echo late"
    )
    ended = subprocess.run(["bash", "-c", guard_pipes(text)], capture_output=True, text=True)
    assert (ended.returncode, ended.stdout) == (1, "2\n")


@pytest.mark.parametrize("command", ["cat missing | sort", ["sh", "-c", "cat missing | sort"]])
def test_step_failure_names_failed_pipeline_stage(run: Callable[[BaseTask], object], command: str | list[str]) -> None:
    with pytest.raises(StepFailed, match=r"a pipe has failed: its part 1 \(cat\) ended with code 1"):
        run(ShellTask("task", [command]))


@needs_program("bash")
def test_failure_in_stdout_and_stderr_pipe_is_detected() -> None:
    text = "{ echo a; echo b >&2; } |& tac; (echo c >&2; exit 3) >/dev/null |&\n cat; echo late"
    ended = subprocess.run(["bash", "-c", guard_pipes(text)], capture_output=True, text=True)
    assert (ended.returncode, ended.stdout, ended.stderr.count("\n")) == (3, "b\na\n", 1)


def test_failure_names_program_substituted_for_placeholder(shell: Shell) -> None:
    def filled(program: str) -> str:
        return ShellTemplate("exec 2>&1; $program -q a /dev/null | cat").render({"program": program})

    assert shell(filled("/bin/false")) == (1, "a pipe has failed: its part 1 (false) ended with code 1\n")
    assert shell(filled("grep")) == (0, "")


@needs_program("bash")
@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("cat <(echo a; exit 3)", 3),
        ("cat <(cat <(exit 3)) | sort; echo late", 3),
        ("cat <(echo a) <(grep b /dev/null) <()", 0),
        ("head -n 1 <(yes); cat <( (echo a) # why\n)", 0),
        ("cat <(false || true)", 0),
    ],
)
def test_a_process_substitution_fails_like_a_pipe(text: str, code: int) -> None:
    ended = subprocess.run(["sh", "-c", guard_pipes(f"bash -c '{text}'")], capture_output=True, timeout=PATIENCE_S)
    assert (bool(ended.returncode), b"late" in ended.stdout) == (bool(code), False), ended.stderr
