"""Hosts, queues and arguments as people type them, and a script that is started by `python`."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from meshflow.config.config import Config
from meshflow.config.host_lists import hosts_of
from meshflow.errors import UsageError, WorkflowArgumentError
from meshflow.models.parameters import JsonText, Option, Parameters


@pytest.mark.parametrize(
    ("words", "hosts"),
    [
        (["lab2,", "lab3, me@lab4", "lab2"], "lab2 lab3 me@lab4"),
        (["n[08-10,7],gpu[1-2]x[1,3].org"], "n08 n09 n10 n7 gpu1x1.org gpu1x3.org gpu2x1.org gpu2x3.org"),
        (["::1", "ssh://lab2"], "::1 ssh://lab2"),
    ],
)
def test_lists_of_hosts(words, hosts) -> None:
    assert hosts_of(words) == tuple(hosts.split())


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_file_of_hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("hosts.txt", "lab2"):
        Path(name).write_bytes("lab2\r\n\r\n# lab9\r\n lab[3-4] # old\r\nlab2\r\n".encode(encoding))
    assert hosts_of(["hosts.txt"]) == hosts_of(["./lab2"]) == ("lab2", "lab3", "lab4")
    assert hosts_of(["lab2"]) == ("lab2",)
    Path("hosts.txt").write_text("lab2 slots=4", encoding)
    with pytest.raises(UsageError, match="has 'slots=4', but may only name hosts"):
        hosts_of(["hosts.txt"])


@pytest.mark.parametrize(
    ("word", "cause"),
    [
        ("none.txt", "cannot be read"),
        (",", "not a host"),
        ("n[3-1]", "backwards"),
        ("n[1-999999999]", "more than 1000"),
    ],
)
def test_bad_lists_of_hosts_are_refused(word, cause) -> None:
    with pytest.raises(UsageError, match=cause):
        hosts_of([word])


def test_port_of_a_host_is_refused_with_its_place() -> None:
    with pytest.raises(UsageError, match="`Host lab2` and `Port 2222`"):
        hosts_of(["me@lab2:2222"])
    assert hosts_of(["2001:db8::7"]) == ("2001:db8::7",)


@pytest.mark.parametrize(
    ("written", "queues"),
    [("task gpu", ("task", "gpu")), ("task, gpu", ("task", "gpu")), ("[my queue]", ("my queue",))],
)
def test_queues_without_brackets(tmp_path: Path, written, queues) -> None:
    (file := tmp_path / "meshflow.yaml").write_text(f"node:\n  queues: {written}\n")
    assert Config.from_file(str(file)).settings.node.queues == queues


@dataclass
class Sample:
    name: str
    note: str | None = None


def argument(kind, given):
    return Parameters([Option.of_function("it", None, None, kind, is_required=True)]).consolidate({"it": given})["it"]


@pytest.mark.parametrize(
    ("kind", "given", "value"),
    [
        (Sample, r'{"name": "\ud83d\ude00", "note": null}', Sample("\N{GRINNING FACE}")),
        (dict[str, str], r'{"\uD83D\uDE00": "null", "b": 1.10}', {"\N{GRINNING FACE}": "null", "b": "1.10"}),
        (list[str], "[wt, null]", ["wt", "null"]),
    ],
)
def test_json_argument(kind, given, value) -> None:
    assert argument(kind, given) == value


@pytest.mark.parametrize(
    ("kind", "given"), [(Sample, '{"name": null}'), (list[str], '["wt", null]'), (str, JsonText(None))]
)
def test_null_of_json_is_no_text(kind, given) -> None:
    with pytest.raises(WorkflowArgumentError, match=r"null|None"):
        argument(kind, given)


@pytest.mark.parametrize(
    ("end", "is_told"),
    [("", True), ("if __name__ == '__main__': pass", False), ("1 / 0", False), ("from meshflow import Client", False)],
)
def test_script_that_only_defines_a_workflow_says_how_to_run_it(tmp_path: Path, end, is_told) -> None:
    definitions = "".join(f"@workflow\ndef {name}(): pass\n" for name in "ab")
    (tmp_path / "my scan.py").write_text(f"from meshflow import workflow\n{definitions}{end}")
    ended = subprocess.run([sys.executable, "my scan.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.stderr.count("to run it: meshflow run 'my scan.py'") == is_told
