"""Telling a death for lack of memory from other kills, with files like those of the kernel."""

from pathlib import Path

import pytest

from meshflow.system.out_of_memory import OomKills, describe, is_short, kills_all


def write(root: Path, name: str, text: str) -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


@pytest.mark.parametrize(
    ("groups", "counter"),
    [
        ("0::/lab/node\n", "sys/fs/cgroup/lab/node/memory.events"),
        ("5:cpu:/other\n4:memory:/lab\n0::/\n", "sys/fs/cgroup/memory/lab/memory.oom_control"),
        ("4:memory:/docker/not-mounted\n", "sys/fs/cgroup/memory/memory.oom_control"),
        ("0::/\n", "proc/vmstat"),
    ],
)
def test_each_new_oom_kill_explains_one_death(tmp_path: Path, groups: str, counter: str) -> None:
    write(tmp_path, "proc/self/cgroup", groups)
    write(tmp_path, counter, "oom_kill_disable 0\noom_kill 3\n")
    victims = OomKills(str(tmp_path))
    assert not victims.take()
    write(tmp_path, counter, "oom_kill_disable 0\noom_kill 5\n")
    assert [victims.take() for _ in range(3)] == [True, True, False]


def test_no_death_is_attributed_to_oom_without_cgroup_files(tmp_path: Path) -> None:
    assert not OomKills(str(tmp_path)).take()
    assert "its peak was 1,200 MiB, and the host has " in describe(1200, str(tmp_path))


def test_memory_limit_is_lowest_of_parent_cgroups(tmp_path: Path) -> None:
    write(tmp_path, "proc/self/cgroup", "0::/lab/node\n")
    write(tmp_path, "sys/fs/cgroup/lab/node/memory.max", "max\n")
    write(tmp_path, "sys/fs/cgroup/lab/memory.max", f"{100 * 2**20}\n")
    assert describe(97, str(tmp_path)) == (
        "ran out of memory and was killed: its peak was 97 MiB, and the limit of the node's control group is 100 MiB"
    )


def test_memory_shortage_is_detected_on_host_or_cgroup_ignoring_file_cache(tmp_path: Path) -> None:
    assert not is_short(str(tmp_path))
    write(tmp_path, "proc/meminfo", "MemTotal:  1000 kB\nMemAvailable:  99 kB\n")
    assert is_short(str(tmp_path))
    write(tmp_path, "proc/meminfo", "MemTotal:  1000 kB\nMemAvailable:  500 kB\n")
    write(tmp_path, "proc/self/cgroup", "0::/lab\n")
    write(tmp_path, "sys/fs/cgroup/lab/memory.max", "1000\n")
    write(tmp_path, "sys/fs/cgroup/lab/memory.stat", "anon 500\nfile 490\nshmem 100\n")
    assert not is_short(str(tmp_path))
    write(tmp_path, "sys/fs/cgroup/lab/memory.stat", "anon 500\nfile 490\nshmem 450\n")
    assert is_short(str(tmp_path))


@pytest.mark.parametrize("setting", ["0", "1"])
def test_a_group_may_be_killed_as_a_whole(tmp_path: Path, setting: str) -> None:
    write(tmp_path, "proc/self/cgroup", "0::/job/task\n")
    write(tmp_path, "sys/fs/cgroup/job/memory.oom.group", f"{setting}\n")
    assert kills_all(str(tmp_path)) == (setting == "1")
