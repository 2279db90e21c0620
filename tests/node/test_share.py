"""What a node finds of its host, and how the nodes of a host divide it. GPUs and Slurm are stood in for."""

import fcntl
import math
import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from meshflow.config.config import Config
from meshflow.errors import ConfigLoadError, UsageError
from meshflow.node.share import Share, ShareOptions
from meshflow.system import control_groups, host_resources
from meshflow.workers import node_options

MB = 1 << 20

Start = Callable[..., Share]


def write(root: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return str(root)


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0, 1,MIG-x")
    monkeypatch.setenv("SLURM_MEM_PER_NODE", "100")
    with ExitStack() as opened:

        def start(name: str, **options: Any) -> Share:
            return opened.enter_context(closing(Share(ShareOptions(**options), name, tmp_path, 0.0)))

        yield start


@pytest.mark.parametrize(
    "files",
    [
        {
            "proc/self/cgroup": "0::/job/step",
            "sys/fs/cgroup/job/cpu.max": "250000 100000",
            "sys/fs/cgroup/job/memory.max": str(64 * MB),
            "sys/fs/cgroup/job/step/cpu.max": "max 100000",
            "sys/fs/cgroup/job/step/memory.max": "max",
        },
        {
            "proc/self/cgroup": "4:memory:/job\n2:cpu,cpuacct:/job",
            "sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "-1",
            "sys/fs/cgroup/cpu,cpuacct/job/cpu.cfs_quota_us": "250000",
            "sys/fs/cgroup/cpu,cpuacct/job/cpu.cfs_period_us": "100000",
            "sys/fs/cgroup/memory/job/memory.limit_in_bytes": str(64 * MB),
        },
    ],
    ids=["v2", "v1"],
)
def test_the_least_of_affinity_control_group_and_batch_job_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str]
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)))
    root, job = write(tmp_path, files), {"SLURM_CPUS_PER_TASK": "2", "SLURM_MEM_PER_CPU": "10"}
    assert (host_resources.cpu_count({}, root), host_resources.memory_bytes({}, root)) == (3, 64 * MB)
    assert (host_resources.cpu_count(job, root), host_resources.memory_bytes(job, root)) == (2, 20 * MB)
    bare = str(tmp_path / "none")
    others = {"PBS_JOBID": "1.a", "NCPUS": "1"}, {"LSB_JOBID": "1", "LSB_DJOB_NUMPROC": "4"}, {"NCPUS": "1"}
    assert [host_resources.cpu_count(each, bare) for each in others] == [1, 4, 16]
    assert host_resources.cpu_count({"SLURM_CPUS_ON_NODE": "64"}, bare) == 16
    assert host_resources.memory_bytes({"SLURM_MEM_PER_NODE": "0"}, bare) == control_groups.host_bytes()


def test_devices_are_those_of_the_variable_or_else_of_the_driver(
    tmp_path: Path, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = "".join(f"echo 'GPU {at}: Stand-in (UUID: GPU-{at}f)'\n" for at in range(4))
    path = write(tmp_path / "bin", {"nvidia-smi": f"#!/bin/sh\n{lines}"})
    Path(path, "nvidia-smi").chmod(0o755)
    assert host_resources.devices({"PATH": path, "CUDA_VISIBLE_DEVICES": ""}) == []
    assert [each.name for each in host_resources.devices({"PATH": path, "ROCR_VISIBLE_DEVICES": "3"})] == ["3"]
    assert start("by number").capacity.devices == ("0", "1", "MIG-x")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    monkeypatch.setenv("PATH", path)
    assert start("by id").capacity.devices == ("GPU-2f", "GPU-3f")
    monkeypatch.setenv("SLURM_JOB_ID", "1")
    assert start("job without GPUs").capacity.devices == ()
    assert start("job that is told", gpus=1).capacity.devices == ("GPU-0f",)


def test_the_instances_of_a_divided_card_take_its_place(tmp_path: Path) -> None:
    lines = [
        "GPU 0: Stand-in (UUID: GPU-a)",
        "  MIG 3g.20gb     Device  0: (UUID: MIG-b)",
        "  MIG 1g.5gb      Device  1: (UUID: MIG-GPU-a/7/0)",
        "GPU 1: Stand-in (UUID: GPU-c)",
    ]
    path = write(tmp_path, {"nvidia-smi": "#!/bin/sh\n" + "".join(f"echo '{line}'\n" for line in lines)})
    Path(path, "nvidia-smi").chmod(0o755)
    assert host_resources.devices({"PATH": path}) == [("MIG-b", ""), ("MIG-GPU-a/7/0", ""), ("GPU-c", "1")]


def test_the_first_node_takes_all_and_the_second_takes_over(start: Start) -> None:
    first, second = (start(name, host_offers=(("detector", 1),)) for name in "ab")
    everything = first.capacity
    assert (everything.memory_bytes, len(everything.devices), everything.offers) == (90 * MB, 3, (("detector", 1),))
    assert (second.capacity.memory_bytes, second.capacity.devices, second.capacity.offers) == (0, (), ())
    assert not second.update(1.0)
    first.close()
    assert second.update(2.0)
    assert second.capacity == everything
    assert start("c").capacity.memory_bytes == 0


def test_a_running_node_does_not_wait_for_a_suspended_one(start: Start, tmp_path: Path) -> None:
    first, second = start("a"), start("b")
    first.close()
    fcntl.flock(folder := os.open(tmp_path, os.O_RDONLY), fcntl.LOCK_EX)
    is_changed = second.update(1.0)
    os.close(folder)
    assert (is_changed, second.update(2.0)) == (False, True)


def test_nodes_divide_a_host_and_get_no_more_than_is_free(start: Start) -> None:
    assert start("a", memory_bytes=60 * MB, gpus=2).capacity.devices == ("0", "1")
    with pytest.raises(UsageError, match=r"--gpus is 2, but 1 are free; devices: 0 \(node a\), .* MIG-x \(free\)"):
        start("b", gpus=2)
    with pytest.raises(UsageError, match="--memory is 50 MB, but 40 MB are free; node a has 60 MB"):
        start("b", memory_bytes=50 * MB)
    rest = start("b").capacity
    assert (rest.memory_bytes, rest.devices) == (30 * MB, ("MIG-x",))


def test_each_batch_job_on_a_host_has_its_own_part_and_end(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SLURM_JOB_ID", "1")
    first = start("a")
    monkeypatch.setenv("SLURM_JOB_ID", "2")
    monkeypatch.setenv("SLURM_JOB_END_TIME", str(int(time.time()) + 3600))
    second = start("b")
    assert (second.capacity.memory_bytes, second.capacity.devices) == (90 * MB, first.capacity.devices)
    assert first.capacity.ends_at == math.inf
    assert 3500 < second.capacity.ends_at <= 3600
    assert [second.update(now) for now in (0.0, 1.0, 1000.0)] == [True, False, True]


def test_options_of_a_node_go_before_its_settings() -> None:
    config = Config()
    config.load_from_dict({"node": {"memory": "60GB", "gpus": 2, "offers": {"detector": 1}}})
    assert node_options(config).share == ShareOptions(60 << 30, 2, (), (("detector", 1),))
    given = node_options(config, memory="1 GB", gpus=0, offers=("licence=3", "camera")).share
    assert (given.memory_bytes, given.gpus, given.offers) == (1 << 30, 0, (("licence", 3), ("camera", 1)))


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("memory", 30, '; did you mean "30 GB"'),
        ("memory", "lots", ", but must be a size"),
        ("gpus", 1.5, "; expected"),
        ("offers", ["cpus=2"], "; expected"),
    ],
)
def test_bad_settings_are_refused(name: str, value: object, advice: str) -> None:
    with pytest.raises(ConfigLoadError, match=f"'node.{name}' is .*{advice}"):
        Config().load_from_dict({"node": {name: value}})
