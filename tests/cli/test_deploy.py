"""The texts of `meshflow deploy`. `tests/system/test_deploy_*.py` run them."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from meshflow.machines.deploy.kubernetes import USER_ID
from meshflow.machines.deploy.launch import Launch
from meshflow.machines.deploy.slurm import script
from meshflow.machines.deploy.systemd import unit
from meshflow.network.key_files import create_key_file
from meshflow.network.mesh_key import make_key
from tests.cli.conftest import Run
from tests.patience import PATIENCE_S
from tests.skips import needs_program
from tests.source_tree import ROOT

ODD = "a b%h$HOME${X}$(id)'\"\\;\N{SNAKE}"


def printed(run: Run, *arguments: str) -> str:
    result = run("deploy", *arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.parametrize("kind", ["systemd", "kubernetes", "slurm"])
def test_no_secret_is_printed(run: Run, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (key,) = create_key_file(tmp_path / "mesh.key", (make_key(),))
    monkeypatch.setenv("MESHFLOW_KEY_FILE", str(tmp_path / "mesh.key"))
    monkeypatch.setenv("MESHFLOW_REDIS__PASSWORD", "hunter2")
    monkeypatch.setenv("MESHFLOW_STORE__URL", "mongodb://me:hunter2@db/runs")
    text = printed(run, kind)
    assert key.text() not in text
    assert "hunter2" not in text
    refused = run("deploy", kind, "--store", "mongodb://me:hunter2@db/runs")
    assert (refused.exit_code, "hunter2" in refused.output) == (2, False)


def test_a_missing_key_file_gets_a_warning(run: Run, tmp_path: Path) -> None:
    words = "deploy", "systemd", "--key-file", str(tmp_path / "mesh.key")
    assert "there is no key file" in run(*words).stderr
    create_key_file(tmp_path / "mesh.key", (make_key(),))
    assert "warning" not in run(*words).stderr


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("systemd --memory 12", "--memory"),
        ("systemd --join lab", "'lab' is not the address"),
        ("systemd --idle 5m", "--lifetime"),
        ("slurm --mesh a/b", "cannot name a mesh"),
        ("slurm --time 8", "--time"),
        ("slurm --join lab:1", "up --slurm"),
        ("kubernetes --key-file k", "--secret"),
        ("kubernetes --name Lab_1", "no name for Kubernetes"),
        ("kubernetes --store runs.sqlite", "cannot share"),
        ("kubernetes --storage much", "--storage"),
    ],
)
def test_what_would_not_work_is_refused(run: Run, line: str, words: str) -> None:
    result = run("deploy", *line.split())
    assert (result.exit_code, result.stdout) == (2, "")
    assert words in result.stderr


def test_unit_has_absolute_paths_and_the_folders_of_this_shell(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", "/run/user/1000/meshflow")
    (tmp_path / "meshflow.yml").touch()
    lines = printed(run, "systemd", "-s", "4", "--key-file", "my key", "--quiet", "--web").splitlines()
    options = f'--slots=4 "--key-file={tmp_path}/my key" --web=8420 --quiet --config={tmp_path}/meshflow.yml'
    assert f'ExecStart=/bin/sh -c "exec \\"$$@\\"" sh {sys.executable} -P -m meshflow node {options}' in lines
    assert "Environment=MESHFLOW_RUNTIME_DIR=/run/user/1000/meshflow" in lines
    assert "Wants=network-online.target user-runtime-dir@1000.service" in lines


@pytest.mark.slow
@needs_program("systemd-analyze")
@pytest.mark.parametrize(("name", "is_for_user"), [("my env 100%", True), (ODD, False)])
def test_systemd_accepts_the_unit_and_reads_the_words_that_were_given(
    tmp_path: Path, name: str, is_for_user: bool
) -> None:
    (folder := tmp_path / name).mkdir()
    (folder / "python").symlink_to(sys.executable)
    launch = Launch((("--name", ODD),), str(folder / "python"), (("PATH", ODD),))
    (file := tmp_path / "meshflow.service").write_text(unit(launch, folder, "root", is_for_user=is_for_user))
    command = ["systemd-analyze", "verify", "--man=no", "--user" if is_for_user else "--system", str(file)]
    variables = os.environ | {"XDG_RUNTIME_DIR": str(tmp_path), "HOME": str(tmp_path)}
    done = subprocess.run(command, capture_output=True, text=True, env=variables)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "meshflow" in line]) == (0, [])
    dump = subprocess.run(command, capture_output=True, text=True, env=variables | {"SYSTEMD_LOG_LEVEL": "debug"})
    assert f"WorkingDirectory: {folder}\n" in dump.stdout
    assert f"Environment: PATH={ODD}\n" in dump.stdout


def test_manifest_passes_options_on_and_asks_for_what_they_need(run: Run) -> None:
    options = ("--name", "on", "--queues", ODD, "--memory", "9GB", "--gpus", "1", "--replicas", "5", "--secret", "k")
    service, pods = yaml.safe_load_all(printed(run, "kubernetes", *options))
    pod = pods["spec"]["template"]
    [container] = pod["spec"]["containers"]
    assert (service["metadata"]["name"], pods["spec"]["serviceName"], pods["spec"]["replicas"]) == ("on", "on", 5)
    assert service["spec"]["selector"] == pod["metadata"]["labels"]
    assert container["args"] == ["--slots=2", f"--queues={ODD.replace('$', '$$')}", "--memory=9GB", "--gpus=1"]
    assert container["resources"] == {"requests": {"cpu": "2"}, "limits": {"memory": "10240Mi", "nvidia.com/gpu": "1"}}
    assert pod["spec"]["volumes"][0]["secret"] == {"secretName": "k", "defaultMode": 0o440}
    assert {"name": "shm", "mountPath": "/dev/shm"} in container["volumeMounts"]
    assert {"name": "shm", "emptyDir": {"medium": "Memory"}} in pod["spec"]["volumes"]


def test_pods_run_as_the_user_of_the_image() -> None:
    assert f"\nUSER {USER_ID}:{USER_ID}\n" in (ROOT / "Containerfile").read_text()


def test_job_asks_for_what_its_nodes_offer(run: Run) -> None:
    text = printed(run, "slurm", "--nodes", "3", "--time", "8h", "-s", "32", "--memory", "1GB", "--gpus", "2")
    directives = {line.removeprefix("#SBATCH ") for line in text.splitlines()}
    assert {"--nodes=3", "--time=480", "--cpus-per-task=32", "--mem=1536M", "--gres=gpu:2"} <= directives


def test_job_outlives_a_failed_squeue_and_its_tasks_are_no_ranks(run: Run, tmp_path: Path) -> None:
    """Slurm and the nodes are stood in for. The guest says what it has got, and the command waits for that."""
    (programs := tmp_path / "bin").mkdir()
    os.mkfifo(said := tmp_path / "said")
    for name, text in {
        "squeue": "exit 1",
        "srun": 'while [ "$1" != bash ]; do shift; done; SLURM_PROCID=1 SLURM_STEP_ID=0 PMI_RANK=1 exec "$@"',
        "python": f"""case $* in
            *--lifetime*) echo "$*" $(env | grep -E '^(SLURM_|PMI)' | sort) >{said}; exec cat ;;
            *--until-eof*) echo node tcp://a:1; exec cat ;; esac""",
    }.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    text = script(Launch((), str(programs / "python"), ()), tmp_path, "", 1, 3600, ["cat", str(said)])
    variables = {"SLURM_JOB_ID": "7", "SLURM_JOB_NAME": "m", "SLURM_JOB_NUM_NODES": "2", "SLURM_NTASKS": "2"}
    done = subprocess.run(
        ["bash", "-c", text], env=variables | {"PATH": os.defpath}, capture_output=True, text=True, timeout=PATIENCE_S
    )
    assert done.returncode == 0, done.stderr
    assert re.search(r"--lifetime=3\d\d\ds ", done.stdout)
    assert done.stdout.endswith("--name= SLURM_JOB_ID=7 SLURM_JOB_NAME=m SLURM_JOB_NUM_NODES=2 SLURM_OVERLAP=1\n")


@pytest.mark.slow
@needs_program("shellcheck")
def test_shellcheck_accepts_the_scripts(run: Run) -> None:
    _, pods = yaml.safe_load_all(printed(run, "kubernetes"))
    of_pod = pods["spec"]["template"]["spec"]["containers"][0]["command"][2]
    for shell, text in (("sh", of_pod), ("bash", printed(run, "slurm", "--", "python", "my script.py"))):
        done = subprocess.run(["shellcheck", "-s", shell, "-"], input=text, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout
