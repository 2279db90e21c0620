"""A runtime does as it is told: a limit is kept or the task does not run, and files belong to the caller."""

from pathlib import Path

import pytest

from meshflow.containers import running
from meshflow.containers.order import ContainerSpec
from meshflow.containers.runtimes import Runtime, run_command
from meshflow.errors import WorkflowError


def order(user_id: int, memory_bytes: int | None, cpus: float | None = None) -> ContainerSpec:
    return ContainerSpec("box", ("true",), (), {}, user_id, user_id, memory_bytes, cpus)


def test_rootless_podman_rejects_limits_it_cannot_enforce(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(running, "_CGROUP_V2", tmp_path / "missing")
    with pytest.raises(WorkflowError, match="podman cannot limit memory on this node"):
        running.adapt_spec(Runtime.PODMAN, order(1000, 1))
    for fine in (order(1000, None), order(0, 1)):
        assert running.adapt_spec(Runtime.PODMAN, fine) == fine
    monkeypatch.setattr(running, "_CGROUP_V2", tmp_path)
    running.adapt_spec(Runtime.PODMAN, order(1000, 1))


def docker_lacks(folder: Path, lacks: str, code: int = 0) -> None:
    """Have a docker that answers so."""
    program = folder / "docker"
    program.write_text(f"#!/bin/sh\necho {lacks}\nexit {code}\n")
    program.chmod(0o755)


def test_rootless_docker_runs_as_container_root(bare_path: Path) -> None:
    docker_lacks(bare_path, "root")
    assert running.adapt_spec(Runtime.DOCKER, order(1000, 1)) == order(0, 1)
    docker_lacks(bare_path, "")
    assert running.adapt_spec(Runtime.DOCKER, order(1000, 1)) == order(1000, 1)


def test_docker_rejects_limits_it_cannot_enforce(bare_path: Path) -> None:
    docker_lacks(bare_path, "memory")
    with pytest.raises(WorkflowError, match="docker cannot limit memory on this node"):
        running.adapt_spec(Runtime.DOCKER, order(0, 1, 1.5))
    running.adapt_spec(Runtime.DOCKER, order(1000, None, 1.5))
    docker_lacks(bare_path, "memory processors", code=1)  # No daemon answers, which is what the task is to say.
    running.adapt_spec(Runtime.DOCKER, order(0, 1, 1.5))


def test_apptainer_without_root_leaves_the_limits_to_the_node() -> None:
    assert running.adapt_spec(Runtime.APPTAINER, order(1000, 1, 1.5)) == order(1000, None)


@pytest.mark.parametrize(
    ("runtime", "user_id", "options"),
    [
        (Runtime.PODMAN, 1000, ["--group-add=keep-groups"]),
        (Runtime.PODMAN, 0, ["--group-add=44", "--group-add=2000"]),
        (Runtime.DOCKER, 1000, ["--group-add=44", "--group-add=2000"]),
    ],
)
def test_container_has_the_groups_of_its_user_and_shared_memory(
    monkeypatch: pytest.MonkeyPatch, runtime: Runtime, user_id: int, options: list[str]
) -> None:
    monkeypatch.setattr("os.getgroups", lambda: [2000, user_id, 44])
    arguments = run_command(runtime, running.with_grant(order(user_id, 2**30)), "c1").arguments
    assert [each for each in arguments if each.startswith(("--group", "--shm"))] == [*options, f"--shm-size={2**30}"]
