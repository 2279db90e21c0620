"""The systems that run the pipelines of `file_work.py`. The further argument is the name of one."""

import hashlib
import shlex
import sys
from contextlib import nullcontext
from importlib.metadata import version
from pathlib import Path

from file_work import EACH, MERGE, READERS, call
from harness import SLOTS, report

_HERE = Path(__file__).parent


class MeshFlow:
    """`meshflow run`, which starts and ends its node."""

    version = ""
    remembers = True

    def _run(self, pipeline, *options):
        script = str(_HERE / "file_flows.py")
        return call(
            sys.executable, "-m", "meshflow", "run", script, f"pipeline={pipeline}", f"--slots={SLOTS}", *options
        )

    def is_done(self):
        return "nothing would run" in self._run("small", "--dry-run")

    def small_files(self):
        self._run("small")

    def large_file(self):
        self._run("large")

    def checksum(self):
        """The part of this that the other systems leave out."""
        with open("large.bin", "rb") as file:
            hashlib.file_digest(file, "sha256")


class Xargs:
    """A shell for each command, as the other systems start one. It remembers nothing."""

    remembers = False

    @property
    def version(self):
        return call("xargs", "--version").split("\n")[0].split()[-1]

    def small_files(self):
        each = shlex.quote(EACH.format(input="raw/$0", output="sorted/$0"))
        merge = MERGE.format(input="sorted/*.txt", output="all.txt")
        call("sh", "-c", f"mkdir sorted && ls raw | xargs -n 1 -P {SLOTS} sh -c {each} && {merge}")

    def large_file(self):
        commands = [command.format(input="large.bin", output=f"{name}.txt") for name, command in READERS.items()]
        call("sh", "-c", f"printf '%s\\0' {shlex.join(commands)} | xargs -0 -n 1 -P {SLOTS} sh -c")


class Snakemake:
    remembers = True

    @property
    def version(self):
        return version("snakemake")

    def small_files(self):
        self._run(
            'SAMPLES = sorted(glob_wildcards("raw/{sample}.txt").sample)',
            _rule("merge", 'expand("sorted/{sample}.txt", sample=SAMPLES)', "all.txt", MERGE),
            _rule("each", '"raw/{sample}.txt"', "sorted/{sample}.txt", EACH),
        )

    def large_file(self):
        rules = [_rule(name, '"large.bin"', f"{name}.txt", command) for name, command in READERS.items()]
        self._run(f"rule all:\n    input: {[f'{name}.txt' for name in READERS]}", *rules)

    def is_done(self):
        return "rule " not in call(sys.executable, "-m", "snakemake", "--dry-run")

    def _run(self, *parts):
        Path("Snakefile").write_text("\n".join(parts) + "\n")
        call(sys.executable, "-m", "snakemake", "--cores", str(SLOTS), "--quiet")


def _rule(name, source, target, command):
    return f"rule {name}:\n    input: {source}\n    output: {target!r}\n    shell: {command!r}"


class HyperQueue:
    """A program that starts a server and a worker. It remembers nothing, and keeps no output of the commands."""

    remembers = False

    @property
    def version(self):
        return version("hyperqueue")

    def small_files(self):
        call(sys.executable, str(_HERE / "hyperqueue_job.py"))


if __name__ == "__main__":
    report(nullcontext(globals()[sys.argv[2]]()))
