"""What `meshflow up` does with the options of a pool before it starts anything."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from meshflow.cli.app import cli


def up(tmp_path: Path, line: str, **variables: str) -> Result:
    folders = {name: str(tmp_path / "own") for name in ("MESHFLOW_STATE_DIR", "MESHFLOW_RUNTIME_DIR", "PATH")}
    result = CliRunner().invoke(cli, ["up", *line.split()], env=folders | variables)
    assert not (tmp_path / "own").exists()
    return result


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("--slurm 2", "--time 8h"),
        ("--slurm 2 --time 8", "with its unit"),
        ("--slurm 2 --time 8:00", "with its unit"),
        ("--slurm 2 --time 0:00:00", "--time must be from"),
        ("--slurm 2 --time 1s", "--time must be from 10s"),
        ("--slurm 0 --time 8h", "range"),
        ("--time 8h -- -p short", "are for batch jobs"),
        ("--slurm 2 --batch 2 --time 8h", "not both"),
        ("--slurm 2 --time 8h -p short", "go after --"),
        ("--slurm 2 --time 8h partition short", "go after --"),
        ("--slurm 2 --time 8h --install", "which --install needs"),
        ("login --slurm 2 --time 8h --dry-run", "type this there"),
        ("--slurm 2 --time 8h -- -t 5", "the pool sets the time"),
        ("--slurm 2 --time 8h -- --time=5", "the pool sets the time"),
        ("--slurm 2 --time 8h -- -p a -N2", "each job has one node"),
        ("--slurm 2 --time 8h -- --job-name x", "with --name"),
        ("--slurm 2 --time 8h -- --signal=B:USR1@90", "drains by itself"),
        ("--slurm 2 --time 8h --name ../x", "cannot name a pool"),
        ("--slurm 2 --time 8h --queues dag", "manage no runs"),
        ("--slurm 2 --time 8h --lifetime 1h", "only --time"),
        ("--slurm 2 --time 8h --setup \udcff", "not in UTF-8"),
        ("--slurm 2 --time 8h", "sbatch: "),
        ("--batch 2 --time 8h", "'batch.submit'"),
    ],
)
def test_wrong_options_are_refused(tmp_path: Path, line: str, text: str) -> None:
    result = up(tmp_path, line)
    assert result.exit_code == 2
    assert text in result.output


def test_a_dry_run_prints_the_script_and_asks_only_for_what_the_user_has_not(tmp_path: Path) -> None:
    result = up(tmp_path, "--slurm 2 --time 36h --slots 32 --memory 120GB --gpus 4 --idle 1m --dry-run -- -G a100:4")
    assert result.stdout.startswith("#!/bin/bash")
    assert f"--idle 60s --queues task,task@slurm --slots 32 --memory {120 << 30} --gpus 4 &\n" in result.stdout
    assert " --time=36:00:00 " in result.stderr
    assert result.stderr.endswith(" --cpus-per-task=32 --mem=123392M -G a100:4\n")


@pytest.mark.parametrize(
    ("typed", "passed"),
    [("1:02:03", "1:02:03"), ("2-00:00:00", "48:00:00"), ("1-12", "36:00:00"), ("0-1:30", "1:30:00")],
)
def test_the_time_may_have_a_form_of_slurm(tmp_path: Path, typed: str, passed: str) -> None:
    assert f" --time={passed} " in up(tmp_path, f"--slurm 2 --time {typed} --dry-run").stderr


@pytest.mark.parametrize(
    ("words", "variables", "last"),
    [
        ("", {}, "--gres=gpu:2"),
        ("--gres=lscratch:10", {}, "--gres=lscratch:10,gpu:2"),
        ("--gres gpu_mem:10", {}, "--gres=gpu_mem:10,gpu:2"),
        ("", {"SBATCH_GRES": "tmp:1"}, "--gres=tmp:1,gpu:2"),
        ("--gres=tmp:1,gpu:a100:2", {}, "--gres=tmp:1,gpu:a100:2"),
        ("--gres=tmp:1 -G2", {}, "-G2"),
    ],
)
def test_gpus_join_the_other_generic_resources(
    tmp_path: Path, words: str, variables: dict[str, str], last: str
) -> None:
    assert up(tmp_path, f"--slurm 2 --time 1h --gpus 2 --dry-run -- {words}", **variables).stderr.split()[-1] == last
