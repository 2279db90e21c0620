"""Pools in a store, and the commands and scripts of their jobs."""

import os
import re
import socket
import subprocess
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from meshflow.core.pools import Listed
from meshflow.core.upkeep.cleaner import Rule
from meshflow.ids import NodeId
from meshflow.machines import batch
from meshflow.machines.job_script import addresses_line, job_script, last_output, write_addresses
from meshflow.machines.pools import PoolCloser, claim, put_pool, read_pools, save
from meshflow.network.remote_host import pool_addresses
from meshflow.protocol.member import Member
from meshflow.protocol.pools import Failure, JobTemplate, Pace, Pool, PoolJob
from meshflow.protocol.requests import ListRuns
from meshflow.session.runs.gc import clean
from meshflow.store.export import import_items
from meshflow.store.memory import MemoryStore
from meshflow.store.sqlite import SqliteStore
from meshflow.store.sqlite_export import export_file

ODD = 'it\'s $(touch oops) "{x}" %j'


def pool(folder: Path, **template: Any) -> Pool:
    own = JobTemplate(90, 300.0, working_folder=str(folder), **template)
    return Pool("p", "p-abc-", "m", socket.gethostname(), str(folder / "pools/p"), 2, own, Pace(30, 10, 60, 60, 4))


def test_only_the_last_claimant_can_save(tmp_path: Path) -> None:
    put_pool(store := MemoryStore(), own := pool(tmp_path))
    first, second = claim(store, "p"), claim(store, "p")
    assert first is not None
    assert second is not None
    assert (save(store, first[0], replace(own, max_jobs=8)), save(store, second[0], replace(own, max_jobs=9))) == (
        False,
        True,
    )
    assert [each.max_jobs for each in read_pools(store)] == [9]


def test_a_changed_pool_keeps_its_jobs_and_forgets_its_failures(tmp_path: Path) -> None:
    old = replace(pool(tmp_path), jobs=(PoolJob(4),), next_number=5, measured="cpus=2")
    new = replace(pool(tmp_path), prefix="p-new-", max_jobs=7)

    def change(old: Pool, new: Pool) -> Pool:
        put_pool(store := MemoryStore(), old)
        assert [put_pool(store, new)] == read_pools(store)
        return read_pools(store)[0]

    assert change(old, new) == replace(old, max_jobs=7)
    longer = replace(new, template=replace(new.template, time_s=600))
    assert change(old, longer) == replace(longer, prefix=old.prefix, jobs=old.jobs, next_number=5, first_number=5)
    assert change(replace(old, failures=(Failure(PoolJob(1)),) * 3), new).failures == ()
    assert change(replace(old, mesh="original"), new) == new


def test_a_pool_is_no_run_and_outlives_cleaning_and_a_restore(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "store.sqlite")) as store:
        own = put_pool(store, pool(tmp_path, setup=ODD))
        for at in (4e9, 5e9):
            clean(store.perform, [Rule(at), Rule(keep=0)], at, lambda _: None, clears_cache=True)
        assert store.perform([ListRuns(workflows_only=True), ListRuns(is_open=True)]) == [(), ()]
        imported = import_items(restored := MemoryStore(), export_file(tmp_path / "store.sqlite"))
    assert (read_pools(restored), imported.added_count) == ([own], 0)


@pytest.mark.parametrize(("mesh", "cancelled"), [("m", "11 13\n"), ("copy", "")])
def test_down_cancels_the_jobs_of_its_own_pool_only(tmp_path: Path, mesh: str, cancelled: str) -> None:
    commands = "", "printf '11 p-abc-1\\n12 p-def-1\\n13 p-abc-7\\n14 thesis\\n'", 'echo "$@" >cancelled'
    (tmp_path / "cancelled").touch()
    own = put_pool(store := MemoryStore(), replace(pool(tmp_path, commands=commands), jobs=(PoolJob(1),)))
    write_addresses(own, "0.0.0.0 tcp://192.0.2.1:1,tcp://192.0.2.2:2\n")
    assert pool_addresses(tmp_path) == ["tcp://192.0.2.1:1", "tcp://192.0.2.2:2"]
    assert PoolCloser(store, None).stop("p", mesh) == ""
    assert (read_pools(store), (tmp_path / "cancelled").read_text()) == ([], cancelled)
    assert (tmp_path / "pools").exists() == (not cancelled)


def test_commands_get_their_facts_and_the_words_of_the_user_as_text(tmp_path: Path) -> None:
    commands = (
        'echo Submitted batch job 7; cat >script; printf "%s\\n" >got "$name" "$time" "$minutes" "$memory_mb"',
        "echo 7.a n Q no free cpus",
        "",
    )
    own = pool(tmp_path, commands=commands, words=("-A", ODD), resources="memory=1048577")
    assert batch.submit(own, "p-abc-1", "the script") == "7"
    assert (tmp_path / "got").read_text().splitlines() == ["p-abc-1", "0:01:30", "2", "514", "-A", ODD]
    assert (tmp_path / "script").read_text() == "the script"
    assert batch.list_jobs(own) == [Listed("7.a", "n", "Q", "no free cpus")]


def test_a_command_that_hangs_or_is_missing_fails_with_its_name(tmp_path: Path) -> None:
    own = pool(tmp_path, commands=("qsub-that-is-missing", "sleep 600 | cat", ""))
    with pytest.raises(batch.BatchFailed, match=r"exit code 127: qsub-that-is-missing: .*not found"):
        batch.submit(own, "p-abc-1", "")
    with pytest.raises(batch.BatchFailed, match=r"sleep did not end within 0\.05 s"):
        batch.list_jobs(replace(own, pace=replace(own.pace, timeout_s=0.05)))


def test_jobs_inherit_neither_an_enclosing_job_nor_passwords(tmp_path: Path) -> None:
    kept = {"SLURM_CONF": "a", "SBATCH_ACCOUNT": "b", "MESHFLOW_LIBRARIES": "c", "PATH": "old"}
    others = [
        "SLURM_JOB_ID",
        "SLURM_MEM_PER_CPU",
        "SQUEUE_STATES",
        "CUDA_VISIBLE_DEVICES",
        "TMPDIR",
        "SBATCH_WAIT",
        "SBATCH_CLUSTERS",
        "MESHFLOW_STORE__URL",
    ]
    own = pool(tmp_path, variables={"PATH": "new", "SBATCH_ARRAY_INX": "1-3"})
    assert batch.environment_of(own, kept | dict.fromkeys(others, "1")) == kept | {"PATH": "new"}


@pytest.mark.parametrize(
    ("words", "variables", "cancelled"),
    [
        ((), {}, "7"),
        ((), {"SBATCH_CLUSTERS": "b"}, "--clusters=b 7"),
        (("-Ma", "--cluster", "c"), {"SBATCH_CLUSTERS": "b"}, "--clusters=c 7"),
        (("-M", "a,b"), {}, f"--user={os.getuid()} --clusters=a,b --name=p-abc-1"),
    ],
)
def test_a_job_is_cancelled_only_on_the_cluster_that_has_it(
    tmp_path: Path, words: tuple[str, ...], variables: dict[str, str], cancelled: str
) -> None:
    for name, text in {
        "squeue": "case $* in *%i*) echo 7 p-abc-1 ;; *) echo p-abc-1 p-abc-1 ;; esac",
        "scancel": 'echo "$@" >cancelled',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    commands = batch.slurm_commands("", words, variables)
    own = pool(tmp_path, commands=commands, variables={"PATH": f"{tmp_path}:{os.defpath}"})
    batch.cancel(own, [job.id for job in batch.list_jobs(own)])
    assert (tmp_path / "cancelled").read_text().strip() == cancelled
    assert re.findall(r"--clusters=\S+", commands[1]) == re.findall(r"--clusters=\S+", cancelled)


@pytest.mark.parametrize(
    ("number", "resources", "asked"),
    [
        (0, "", "-l select=1:ncpus=1 "),
        (0, "cpus=4 memory=1048576 gpus=2", "-l select=1:ncpus=4:mem=513mb:ngpus=2 "),
        (1, "", "-n 1 -R span[hosts=1] -o"),
        (1, "cpus=4 memory=1048576 gpus=2", "-n 4 -R span[hosts=1] -R rusage[mem=513MB] -gpu num=2 -o"),
    ],
)
def test_the_settings_for_pbs_and_lsf_ask_for_all_that_the_node_offers(
    tmp_path: Path, number: int, resources: str, asked: str
) -> None:
    page = (Path(__file__).parents[2] / "docs/clusters.md").read_text()
    settings = yaml.safe_load(re.findall(r"(?s)```yaml\n(.*?)```", page)[number])["batch"]
    programs = dict.fromkeys(("qsub", "bsub"), 'echo "$@" >asked')
    for name, text in (programs | {"qselect": "", "bjobs": "echo No unfinished job found >&2; exit 255"}).items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    commands, variables = (settings["submit"], settings["list"], ""), {"PATH": f"{tmp_path}:{os.defpath}"}
    own = pool(tmp_path, commands=commands, resources=resources, variables=variables)
    batch.submit(own, "p-abc-1", "")
    assert asked in (tmp_path / "asked").read_text()
    assert batch.list_jobs(own) == []


@pytest.mark.parametrize(
    ("inherited", "expected"), [({}, ODD), ({"PYTHONPATH": ODD}, ODD), ({"PYTHONPATH": "b"}, f"{ODD}:b")]
)
def test_the_script_has_the_paths_that_a_job_may_not_inherit(
    tmp_path: Path, inherited: dict[str, str], expected: str
) -> None:
    variables = {"PYTHONPATH": ODD, "LD_LIBRARY_PATH": "/lib"}
    own = pool(tmp_path, python="false", variables=variables, setup="printenv PYTHONPATH LD_LIBRARY_PATH")
    write_addresses(own, "0.0.0.0 tcp://192.0.2.1:1\n")
    done = subprocess.run(["bash"], input=job_script(own, "p-abc-1"), text=True, env=inherited | {"PATH": os.defpath})
    assert (done.returncode, last_output(own, "p-abc-1")) == (1, (expected, "/lib"))


def test_jobs_get_all_addresses_of_the_nodes() -> None:
    login = Member(NodeId("a"), "tcp://192.0.2.1:1", further_hosts=("10.1.0.1",))
    line = addresses_line(login, [Member(NodeId("b"), "tcp://192.0.2.2:2"), login])
    assert line == "0.0.0.0 tcp://192.0.2.1:1,tcp://10.1.0.1:1,tcp://192.0.2.2:2\n"


def test_the_script_starts_a_guest_with_its_own_folders_and_the_current_addresses(tmp_path: Path) -> None:
    (folder := tmp_path / ODD.replace("/", "")).mkdir()
    (python := folder / "python").write_text(
        '#!/bin/sh\necho "$MESHFLOW_MESH__JOIN $FROM_SETUP $MESHFLOW_STATE_DIR $*"\n'
    )
    python.chmod(0o755)
    own = pool(folder, python=str(python), setup="export FROM_SETUP='yes'", resources="cpus=2 detector=1")
    script, environment = (
        job_script(own, "p-abc-1"),
        {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "PATH": os.defpath},
    )
    write_addresses(own, "0.0.0.0 tcp://192.0.2.1:1\n")
    with_path = job_script(replace(own, template=replace(own.template, path="/a b", setup='echo "$PATH"')), "p-abc-2")
    subprocess.run(["bash"], input=with_path, text=True, env=environment, check=True)
    assert last_output(own, "p-abc-2")[0] == f"{folder}:/a b:{os.defpath}"
    subprocess.run(["bash"], input=script, text=True, env=environment, check=True)
    (line,) = last_output(own, "p-abc-1")
    assert line.startswith(f"tcp://192.0.2.1:1 yes {tmp_path}/tmp.")
    assert " --bind 0.0.0.0 --lifetime " in line
    assert line.endswith("s --idle 300s --queues task --slots 2 --offers detector=1")
    assert [path.name for path in tmp_path.iterdir()] == [folder.name]


def test_what_jobs_and_commands_print_is_kept_without_passwords_and_control_characters(tmp_path: Path) -> None:
    own = pool(tmp_path, commands=("", r"printf '\033]0;x\007no\b mongodb://me:secret@db:1'; exit 1", ""))
    with pytest.raises(batch.BatchFailed, match=r"code 1: no mongodb://me:\*\*\*@db:1$"):
        batch.list_jobs(own)
    write_addresses(own, "")
    for rest in ("", "x" * 1480):  # The second one would begin within the address.
        batch.output_path(own, "p-abc-1").write_text(f"+ pip install -i https://me:secret@index/{rest}\n")
        (line,) = last_output(own, "p-abc-1")
        assert ("secret" in line, "***@index" in line) == (False, True)
