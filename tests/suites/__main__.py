"""Runs the suites: `python -m tests.suites`, or with names of some. See `tests/suites/__init__.py`."""

import argparse
import json
import os
import re
import subprocess
import sys
import threading
import time
import venv
from dataclasses import dataclass
from pathlib import Path

from tests.archives import unpack
from tests.suites.mesh import ThreeNodes

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "meshflow-suites"
WORKLOADS = Path(__file__).parent / "workloads"
RESULTS = Path(__file__).parent / "results.json"

_STRIKE_AFTER_S = 3.0
_BACK_AFTER_S = 3.0


@dataclass(frozen=True)
class Suite:
    """Something that others wrote.

    Args:
        packages: what is installed for it.
        script: a program of ours that only uses those packages, in `workloads`.
        source: the package whose source distribution has the tests.
        tests: where in it.
        environment: variables, in which `{port}` stands for that of the first node.
    """

    packages: tuple[str, ...]
    script: str = ""
    source: str = ""
    tests: tuple[str, ...] = ()
    environment: tuple[tuple[str, str], ...] = ()


SUITES = {
    "rq": Suite(("rq",), "rq_jobs.py"),
    "celery": Suite(("celery[redis]",), "celery_jobs.py"),
    "dramatiq": Suite(("dramatiq[redis]",), "dramatiq_jobs.py"),
    "arq": Suite(("arq",), "arq_jobs.py"),
    "huey": Suite(("huey", "redis"), "huey_jobs.py"),
    "taskiq": Suite(("taskiq-redis",), "taskiq_jobs.py"),
    "redis-py": Suite(
        ("redis==5.2.1", "pytest<9", "pytest-asyncio<1.1", "mock", "packaging", "numpy"),
        source="redis==5.2.1",
        tests=(
            "tests/test_commands.py",
            "tests/test_pubsub.py",
            "tests/test_pipeline.py",
            "tests/test_lock.py",
            "tests/test_scripting.py",
            "tests/test_encoding.py",
            "--redis-url=redis://127.0.0.1:{port}/9",
            "-m",
            "not redismod and not onlycluster",
        ),
    ),
    "kombu": Suite(
        ("kombu[redis]", "packaging", "pytest<9", "pytest-sugar", "pytz"),
        source="kombu",
        tests=("t/integration/test_redis.py",),
        environment=(("REDIS_HOST", "127.0.0.1"), ("REDIS_6379_TCP", "{port}")),
    ),
}


def main() -> int:
    """Run what was asked for; gives how many suites did not pass."""
    parser = argparse.ArgumentParser(prog="python -m tests.suites")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(SUITES)}; all without one")
    parser.add_argument("--calm", action="store_true", help="kill no node")
    parser.add_argument("--url", help="run against the Redis at this URL instead, to compare")
    options = parser.parse_args()
    results = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    for name in options.names or SUITES:
        began_at = time.monotonic()
        python = _environment(name, SUITES[name])
        outcome = _run(name, python, SUITES[name], is_calm=options.calm, url=options.url)
        outcome["seconds"] = round(time.monotonic() - began_at, 1)
        print(f"{name}: {json.dumps(outcome)}", flush=True)
        if options.url is None:
            results[name] = outcome
    if options.url is None:
        RESULTS.write_text(json.dumps(results, indent=2) + "\n")
    return sum(not results[name]["passed"] for name in options.names or SUITES if name in results)


def _environment(name: str, suite: Suite) -> Path:
    """The Python of the environment of a suite, made when it is not there."""
    folder = CACHE / name
    python = folder / "bin" / "python"
    if not (folder / "ready").exists():
        venv.create(folder, with_pip=True, clear=True)
        subprocess.run([python, "-m", "pip", "install", "-qq", *suite.packages], check=True)
        if suite.source:
            sources = folder / "source"
            download = ("-m", "pip", "download", "-qq", "--no-deps", "--no-binary", ":all:", "-d", str(sources))
            subprocess.run([python, *download, suite.source], check=True)
            for archive in sources.glob("*.tar.gz"):
                unpack(archive, sources)
        (folder / "ready").touch()
    return python


def _run(name: str, python: Path, suite: Suite, *, is_calm: bool, url: str | None) -> dict[str, object]:
    if url is not None:
        return _against(name, python, suite, url)
    with ThreeNodes(3 if suite.script else 1) as mesh:
        if not suite.script or is_calm:
            return _against(name, python, suite, f"redis://127.0.0.1:{mesh.ports[0]}/0")
        over = threading.Event()
        front: list[int] = [mesh.ports[0]]

        def strike() -> None:
            if not over.wait(_STRIKE_AFTER_S):
                leader = mesh.leader_of("any")
                victim = leader if leader != front[0] else mesh.ports[1]
                mesh.kill(victim)
                if not over.wait(_BACK_AFTER_S):
                    mesh.start(victim)

        striker = threading.Thread(target=strike)
        striker.start()
        try:
            return _against(name, python, suite, f"redis://127.0.0.1:{front[0]}/0")
        finally:
            over.set()
            striker.join()


def _against(name: str, python: Path, suite: Suite, url: str) -> dict[str, object]:
    port = url.rpartition(":")[2].partition("/")[0]
    environment = os.environ | {"REDIS_URL": url} | {key: text.format(port=port) for key, text in suite.environment}
    environment["PATH"] = f"{python.parent}:{environment['PATH']}"
    if suite.script:
        command, folder = [str(python), suite.script], WORKLOADS
    else:
        (folder,) = (path for path in (CACHE / name / "source").iterdir() if path.is_dir())
        command = [
            str(python),
            "-m",
            "pytest",
            "-q",
            "-p",
            "no:cacheprovider",
            *(text.format(port=port) for text in suite.tests),
        ]
    with (CACHE / f"{name}.log").open("w") as log:
        code = subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log, check=False).returncode
    text = (CACHE / f"{name}.log").read_text(errors="replace")
    counts = re.findall(r"(\d+) (passed|failed|skipped|errors?)", text.strip().splitlines()[-1]) if text.strip() else []
    return {"passed": code == 0, **({"tests": {word: int(number) for number, word in counts}} if counts else {})}


if __name__ == "__main__":
    sys.exit(main())
