"""The argument lists, as the manuals of podman 4.3, docker 20.10 and apptainer 1.1 want them."""

from typing import Any

import pytest

from meshflow.containers.order import ContainerSpec, Mount
from meshflow.containers.runtimes import Runtime, inspect_command, list_command, remove_command, run_command

WORKSPACE = Mount("/scratch/a b", "/workspace", is_writable=True)


def order(**options: Any) -> ContainerSpec:
    given: dict[str, Any] = {
        "image": "python:3.12",
        "command": ("/bin/sh", "-c", "make $IT"),
        "mounts": (WORKSPACE,),
        "env": {},
    }
    given.update({"user_id": 1000, "group_id": 100}, **options)
    return ContainerSpec(**given)


LIMITED = order(
    mounts=(WORKSPACE, Mount("/data", "/in")),
    env={"IT": "secret", "PATH": "/bin"},
    memory_bytes=1024,
    cpus=1.5,
    has_network=False,
)


def test_rootless_podman_command_line() -> None:
    call = run_command(Runtime.PODMAN, LIMITED, "c1")
    assert call.arguments == (
        *("podman", "run", "--name=c1", "--workdir=/workspace", "--log-driver=none", "--user=1000:100"),
        *("--security-opt=label=disable", "--quiet", "--userns=keep-id"),
        "--mount=type=bind,source=/scratch/a b,target=/workspace",
        "--mount=type=bind,source=/data,target=/in,readonly",
        *("--memory=1024", "--memory-swap=1024", "--cpus=1.5", "--network=none"),
        *("--env=HOME=/tmp", "--env=IT", "--env=PATH=/bin"),
        *("--entrypoint=/bin/sh", "python:3.12", "-c", "make $IT"),
    )
    assert call.env == {"IT": "secret"}


def test_podman_as_root_does_not_map_users() -> None:
    call = run_command(Runtime.PODMAN, order(user_id=0, group_id=0), "c1")
    assert "--user=0:0" in call.arguments
    assert "--userns=keep-id" not in call.arguments
    assert "--env=HOME=/tmp" not in call.arguments


def test_docker_command_line() -> None:
    assert run_command(Runtime.DOCKER, order(), "c1").arguments == (
        *("docker", "run", "--name=c1", "--workdir=/workspace", "--log-driver=none", "--user=1000:100"),
        *("--security-opt=label=disable", "--userns=host"),
        "--mount=type=bind,source=/scratch/a b,target=/workspace",
        *("--env=HOME=/tmp", "--entrypoint=/bin/sh", "python:3.12", "-c", "make $IT"),
    )


def test_apptainer_command_line() -> None:
    call = run_command(Runtime.APPTAINER, LIMITED, "c1")
    assert call.arguments == (
        *("apptainer", "--silent", "exec", "--containall", "--cleanenv", "--no-home", "--pwd=/workspace"),
        *("--no-eval", "--bind=/scratch/a b:/workspace:rw", "--bind=/data:/in:ro"),
        *("--memory=1024", "--memory-swap=1024", "--cpus=1.5", "--net", "--network=none"),
        *("docker://python:3.12", "/bin/sh", "-c", "make $IT"),
    )
    assert call.env == {"APPTAINERENV_IT": "secret", "APPTAINERENV_PATH": "/bin"}


@pytest.mark.parametrize("image", ["/images/fit.sif", "fit.sif", "./folder", "oras://host/fit:1"])
def test_apptainer_image_file_or_url_is_passed_unchanged(image: str) -> None:
    assert image in run_command(Runtime.APPTAINER, order(image=image), "c1").arguments


def test_container_is_inspected_and_removed_by_name() -> None:
    assert inspect_command(Runtime.APPTAINER, "c1") is None
    assert remove_command(Runtime.APPTAINER, "c1") is None
    shell, _, script, *names = remove_command(Runtime.PODMAN, "c1", "c2")
    assert (shell, names) == ("/bin/sh", ["sh", "c1", "c2"])
    assert script.startswith('podman rm --force --time=0 --volumes "$@" || ')
    assert remove_command(Runtime.DOCKER, "c1") == ("docker", "rm", "--force", "--volumes", "c1")
    for runtime in (Runtime.PODMAN, Runtime.DOCKER):
        asked = (runtime, "container", "inspect", "--format", "{{.State.OOMKilled}} {{.State.Status}}", "c1")
        assert inspect_command(runtime, "c1") == asked
        assert list_command(runtime, "c") == (runtime, "ps", "--all", "--filter=name=c", "--format={{.Names}}")
    assert list_command(Runtime.APPTAINER, "c") is None


@pytest.mark.parametrize(
    ("runtime", "option"),
    [(Runtime.PODMAN, "--device=nvidia.com/gpu=all"), (Runtime.DOCKER, "--gpus=all"), (Runtime.APPTAINER, "--nv")],
)
def test_only_a_task_with_devices_may_use_the_driver(runtime: Runtime, option: str) -> None:
    assert option in run_command(runtime, order(gpu_driver="nvidia"), "c1").arguments
    assert option not in run_command(runtime, order(), "c1").arguments
