"""A pipeline with all shapes, and a model of it that uses nothing of MeshFlow: its results, and what must run.

Each command first gives the name of its output to the program `note`. So this name stands for the command.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

SCRIPT = """
from pathlib import Path

from meshflow import ShellTask, Volume, read_rows, temp, workflow


def step(name, text, inputs, output):
    command = f"note ${name}; {{ echo {EDITIONS[name]}; {text}; }} > ${name}"
    return ShellTask(name, command, inputs=inputs, outputs={name: output})


index = step("index", "cat genome", ["genome"], "indexed")
trim = step("trim", "grep -v '#' $raw" + NOISE, {"raw": "raw/$sample.$lane"}, temp("trimmed/$sample.$lane"))
count = step("count", "echo $width; grep -v '#' $trim", ["$trim"], "counts/$sample.$lane")
align = step("align", "cat indexed $trim", ["indexed", "$trim"], temp("lanes/$sample.$lane"))
merge = step("merge", "grep -hv '#' $align", ["$align"], "merged/$sample")
call = step(
    "call",
    "echo $contig $quality; cat $tumour_merge $normal_merge" + NOISE,
    ["$tumour_merge", "$normal_merge"],
    temp("parts/$tumour_sample.$contig"),
)
gather = step("gather", "grep -hv '#' $call", ["$call"], "somatic/$patient")
table = step("table", "cat $all", {"all": "somatic/*"}, "table.txt")


@workflow(volume=Volume("lab", str(Path(__file__).parent)), cache=True, strict=True)
def daily(contigs: str, quality: int, width: int):
    trimmed = trim.map(read_rows("samples.csv"))
    count.map(trimmed, width=width)
    samples = merge.map(align.map(trimmed, genome=index()).group("sample"))
    pairs = samples.where(kind="tumour").join(samples.where(kind="normal"), on="patient", names=("tumour", "normal"))
    table(gather.map(call.map(pairs.cross(contig=list(contigs)), quality=quality).group("patient")))
"""
STEPS = ("index", "trim", "count", "align", "merge", "call", "gather", "table")
TEMPORARY = ("trimmed/", "lanes/", "parts/")


class Lane(NamedTuple):
    patient: str
    kind: str
    sample: str
    lane: int

    @property
    def name(self) -> str:
        return f"{self.sample}.{self.lane}"


class Job(NamedTuple):
    step: str
    inputs: list[str]
    lanes: list[Lane]
    """The rows of the sheet that it comes from."""
    words: str = ""
    """What the command prints before its inputs."""


@dataclass
class Model:
    folder: Path
    lanes: list[Lane] = field(default_factory=list)
    arguments: dict = field(default_factory=lambda: {"contigs": "12", "quality": 1, "width": 1})
    editions: dict[str, int] = field(default_factory=lambda: dict.fromkeys(STEPS, 1))
    seen: set[tuple] = field(default_factory=set)
    """The commands that have succeeded or were adopted, with their inputs."""
    assumed: set[tuple] = field(default_factory=set)
    """Those that were adopted without their output."""
    spoilt: set[str] = field(default_factory=set)
    """The outputs that somebody has deleted or edited since they were made."""
    lost: set[tuple[str, str]] = field(default_factory=set)
    """Their contents."""

    def on_disk(self, name: str) -> str | None:
        return (self.folder / name).read_text() if (self.folder / name).exists() else None

    def jobs(self) -> dict[str, Job]:
        """By their outputs, in the order of steps and rows."""
        jobs = {"indexed": Job("index", ["genome"], [])}
        samples: dict[str, list[Lane]] = {}
        for each in self.lanes:
            trimmed = f"trimmed/{each.name}"
            jobs[trimmed] = Job("trim", [f"raw/{each.name}"], [each])
            jobs[f"counts/{each.name}"] = Job("count", [trimmed], [each], f"{self.arguments['width']}\n")
            jobs[f"lanes/{each.name}"] = Job("align", ["indexed", trimmed], [each])
            samples.setdefault(each.sample, []).append(each)
        for sample, lanes in samples.items():
            jobs[f"merged/{sample}"] = Job("merge", [f"lanes/{each.name}" for each in lanes], lanes)
        normals = {each.patient: each.sample for each in self.lanes if each.kind == "normal"}
        parts: dict[str, list[str]] = {}
        for patient, tumour in dict.fromkeys((one.patient, one.sample) for one in self.lanes if one.kind == "tumour"):
            pair = [tumour, normals[patient]]
            for contig in self.arguments["contigs"]:
                inputs, lanes = [f"merged/{each}" for each in pair], [one for each in pair for one in samples[each]]
                jobs[f"parts/{tumour}.{contig}"] = Job("call", inputs, lanes, f"{contig} {self.arguments['quality']}\n")
                parts.setdefault(patient, []).append(f"parts/{tumour}.{contig}")
        for patient, names in parts.items():
            jobs[f"somatic/{patient}"] = Job("gather", names, [each for each in self.lanes if each.patient == patient])
        jobs["table.txt"] = Job("table", [f"somatic/{patient}" for patient in parts], self.lanes)
        return jobs

    def contents(self) -> dict[str, str]:
        """All files of a fresh run, without noise."""
        found = {name: (self.folder / name).read_text() for name in ["genome", *(f"raw/{x.name}" for x in self.lanes)]}
        for name, job in self.jobs().items():
            lines = [line for each in job.inputs for line in found[each].splitlines(keepends=True) if "#" not in line]
            found[name] = f"{self.editions[job.step]}\n{job.words}{''.join(lines)}"
        return found

    def keys(self, remade: Iterable[str] = ()) -> dict[str, tuple]:
        """What each output depends on. An assumed file has no known content until it is `remade`."""
        contents: dict[str, object] = {**self.contents()}
        keys = {}
        for name, job in self.jobs().items():
            keys[name] = name, self.editions[job.step], job.words, *((each, contents[each]) for each in job.inputs)
            if keys[name] in self.assumed and name not in remade:
                contents[name] = keys[name]
        return keys

    def above(self, names: Iterable[str]) -> set[str]:
        """These outputs, and all from which they are made."""
        found = set(names)
        for name, job in reversed(self.jobs().items()):
            if name in found:
                found.update(job.inputs)
        return found & self.jobs().keys()

    def needed(self, forced: set[str], wanted: set[str]) -> set[str]:
        """The commands with a reason to run. The `wanted` temporary files must be there afterwards."""
        jobs, contents, found = self.jobs(), self.contents(), set(forced)
        absent = {name for name in jobs if self.on_disk(name) != contents[name]}
        found |= absent & (self.spoilt | wanted)
        found |= {name for name in absent if (name, contents[name]) in self.lost}
        while True:
            new = {name for name, key in self.keys(found).items() if key not in self.seen}
            new |= {each for name in found for each in jobs[name].inputs if each.startswith(TEMPORARY)} & absent
            if new <= found:
                return found
            found |= new

    def note_made(self, names: set[str]) -> None:
        keys, contents = self.keys(names), self.contents()
        self.seen |= {keys[name] for name in names}
        self.assumed -= {keys[name] for name in names}
        self.spoilt -= names
        self.lost -= {(name, contents[name]) for name in names}

    def note_adopted(self) -> None:
        self.assumed = set()
        for name in self.jobs():
            if name.startswith(TEMPORARY):
                self.assumed.add(self.keys()[name])
        self.seen = set(self.keys().values())
