"""Does a limit of the mesh hold, and is its rate used? `python -m benchmarks.shared_limit`

The hosts are network namespaces, which needs root. The web app needs FastAPI and uvicorn.
"""

import json
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterable
from importlib.util import find_spec
from itertools import accumulate, pairwise
from pathlib import Path

from benchmarks.measure import Figure, Report, answer
from meshflow.testing.lab.accounts import Account, account_setup
from meshflow.testing.lab.hosts import Host, Lab, unavailable_reason

QUESTION = "Does a limit of the mesh hold while a node is killed, and is its rate used?"

_JOBS, _COUNT, _PER_SECOND = 500, 4, 10
_TAKEOVER_S = 10.0

_SERVICE = """
import http.server, os, sys, time

class Archive(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        began_at = time.time()
        time.sleep(0.02)
        os.write(1, f"{began_at} {time.time()} {self.path[1:]}\\n".encode())
        self.send_response_only(204)
        self.end_headers()

http.server.ThreadingHTTPServer((sys.argv[1], 7000), Archive).serve_forever()
"""

_WORKFLOW = """
import http.client
from meshflow import task, workflow

@task(needs={"archive": 1})
def fetch(number):
    connection = http.client.HTTPConnection("SERVICE", 7000)
    connection.request("GET", f"/{number}")
    return connection.getresponse().status

@workflow
def job(number: int):
    return fetch(number)
"""

_APP = """
import fastapi, meshflow
from jobs import job

app, client = fastapi.FastAPI(), meshflow.Client()

@app.post("/jobs/{number}")
def submit(number: int):
    return client.submit(job, {"number": number}).id
"""

_FIND_COUNTER = """
import meshflow
from meshflow.protocol import catalog, permits

with meshflow.Client() as client:
    print(client.mesh.node_name(client.mesh.perform([catalog.load(permits.LEDGER)])[0].owner))
"""


def measure() -> Report:
    """Two accounts submit the jobs through their web apps. Half way, the node that counts the limit is killed."""
    if why := unavailable_reason() or (not (find_spec("fastapi") and find_spec("uvicorn")) and "FastAPI is missing"):
        return Report(QUESTION, (), skipped=(f"the shared limit: {why}",))
    with tempfile.TemporaryDirectory() as folder, Lab(Path(folder) / "lab") as lab:
        users, nodes = _start_mesh(lab, Path(folder))
        home = lab.hosts["lab1"]
        service = home.start(sys.executable, "-c", _SERVICE, home.ip, stdout=subprocess.PIPE, text=True)
        urls = [_start_app(user, home.ip) for user in users]
        threading.Thread(target=_post_jobs, args=(lab, urls), daemon=True).start()
        visits, served, killed_at = list[tuple[float, float]](), set[str](), 0.0
        for began_at, ended_at, number in map(str.split, service.stdout or ()):
            visits.append((float(began_at), float(ended_at)))
            served.add(number)
            if len(visits) == _JOBS // 2:
                nodes[home.run(*users[0].prefix, sys.executable, "-c", _FIND_COUNTER).strip()].signal_all(
                    signal.SIGKILL
                )
                killed_at = time.time()
            if len(served) == _JOBS:
                break
    return Report(QUESTION, _figures(visits, killed_at))


def _start_mesh(lab: Lab, folder: Path) -> tuple[list[Account], dict[str, Host]]:
    """The first host has the store and both web apps. The others run the tasks."""
    home, *workers = [lab.add_host(f"lab{number}", setup=account_setup(folder)) for number in (1, 2, 3)]
    alice = Account("alice", home)
    alice.cli("up", "--queues", "workflow,dag")
    key = home.run("cat", alice.cli("key", "make"))
    address = json.loads(alice.cli("nodes", "-o", "json"))["items"][0]["address"]

    def join(name: str, host: Host) -> Account:
        account = Account(name, host, MESHFLOW_KEY_FILE=f"/tmp/{name}/lab.key", MESHFLOW_MESH__JOIN=address)
        account.write("lab.key", key)
        return account

    for host in workers:
        join("alice", host).cli("up", "--slots", str(_COUNT), "--join", address)
    alice.cli("limits", "set", "archive", str(_COUNT), "--rate", f"{_PER_SECOND}/s")
    nodes = json.loads(alice.cli("nodes", "-o", "json"))["items"]
    return [alice, join("bob", home)], {each["name"]: lab.hosts[each["host"]] for each in nodes}


def _start_app(user: Account, ip: str) -> str:
    user.write("jobs.py", _WORKFLOW.replace("SERVICE", ip))
    user.write("app.py", _APP)
    server = [sys.executable, "-m", "uvicorn", "app:app", "--host", ip, "--port", "0", "--no-access-log"]
    lines = user.host.start(*user.prefix, *server, stderr=subprocess.PIPE, text=True).stderr or ()
    return next(word for line in lines for word in line.split() if word.startswith("http://"))


def _post_jobs(lab: Lab, urls: list[str]) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with lab.inside():
        for number in range(_JOBS):
            opener.open(f"{urls[number % len(urls)]}/jobs/{number}", b"").close()


def _most_at_once(spans: Iterable[tuple[float, float]]) -> int:
    steps = sorted(step for began_at, ended_at in spans for step in ((began_at, 1), (ended_at, -1)))
    return max(accumulate(change for _, change in steps))


def _figures(visits: list[tuple[float, float]], killed_at: float) -> tuple[Figure, ...]:
    starts = sorted(began_at for began_at, _ in visits)
    parts = [[at for at in starts if at < killed_at], [at for at in starts if at >= killed_at + _TAKEOVER_S]]
    # At the full rate, a request follows the tenth before it after exactly one second.
    cycles = [later - earlier for part in parts for earlier, later in zip(part, part[_PER_SECOND:], strict=False)]
    return (
        Figure("requests, in all", "count", (len(starts),)),
        Figure("requests, most at once", "count", (_most_at_once(visits),), f"<= {_COUNT}"),
        Figure(
            "requests, most in a second", "count", (_most_at_once((at, at + 1) for at in starts),), f"<= {_PER_SECOND}"
        ),
        Figure("rate used, outside the takeover", "%", (100 * len(cycles) / sum(cycles),), ">= 90"),
        Figure("longest pause, in all", "s", (max(later - earlier for earlier, later in pairwise(starts)),)),
    )


if __name__ == "__main__":
    answer("shared_limit", measure)
