"""Random daily moves on the pipeline of `daily_model.py`. After each: the dry run has named what runs, the results are
those of a fresh run, nothing has run without need, and no temporary file is left.

With `MESHFLOW_LONG=1`, there are 40 seeds. A failed test prints its moves.
"""

import itertools
import os
import random
import shutil
from collections import Counter
from pathlib import Path

import pytest

from meshflow import adopt, dry_run
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.skips import seed_cases
from tests.system.real_mesh import local_mesh
from tests.volumes.daily_model import SCRIPT, STEPS, TEMPORARY, Lane, Model

pytestmark = pytest.mark.system

SEEDS = seed_cases(2, 40)
DAMAGED = "# nothing but a comment\n"


class Days:
    """A project, and what its user does. `is_noisy`: the temporary files differ each time."""

    def __init__(self, client, journal: Path, folder: Path, seed: int, *, is_noisy: bool) -> None:
        self.client, self.journal, self.is_noisy = client, journal, is_noisy
        self.model, self.chance, self.numbers = Model(folder), random.Random(seed), itertools.count(1)
        self.separator, self.title = ",", ""
        (folder / "raw").mkdir(parents=True)
        self.edit_genome()
        self.add_patient()
        self.add_patient()
        self.add_lane()

    def write(self, name: str, text: str) -> None:
        (self.model.folder / name).write_text(text)

    def save(self) -> Path:
        """Write the sheet and the script."""
        rows = [self.separator.join(map(str, row)) + "\n" for row in (Lane._fields, *self.model.lanes)]
        self.write("samples.csv", self.title + "".join(rows))
        noise = "; date +'# %N'" if self.is_noisy else ""
        self.write("daily.py", f"EDITIONS = {self.model.editions}\nNOISE = {noise!r}\n{SCRIPT}")
        return self.model.folder / "daily.py"

    def any_lane(self) -> Lane:
        return self.chance.choice(self.model.lanes)

    def sequence(self, lane: Lane) -> None:
        self.model.lanes.append(lane)
        self.write(f"raw/{lane.name}", f"{lane.name}\n")

    def drop(self, is_dropped) -> None:
        """Take rows from the sheet, unless a sample then lacks its partner."""
        rest = [each for each in self.model.lanes if not is_dropped(each)]
        if rest and len({each[:2] for each in rest}) == 2 * len({each.patient for each in rest}):
            self.model.lanes = rest

    # --- changes ---

    def add_lane(self) -> None:
        self.sequence(self.any_lane()._replace(lane=next(self.numbers)))

    def add_sample(self) -> None:
        self.sequence(Lane(self.any_lane().patient, "tumour", f"S{next(self.numbers)}", 0))

    def add_patient(self) -> None:
        patient = f"P{next(self.numbers)}"
        for kind in ("tumour", "normal"):
            self.sequence(Lane(patient, kind, f"S{next(self.numbers)}", 0))

    def remove_lane(self) -> None:
        ((sample, _),) = Counter(each.sample for each in self.model.lanes).most_common(1)
        lane = self.chance.choice([each for each in self.model.lanes if each.sample == sample])
        self.drop(lambda each: each == lane)

    def remove_sample(self) -> None:
        ((patient, _),) = Counter(each.patient for each in self.model.lanes if each.kind == "tumour").most_common(1)
        sample = self.chance.choice([each.sample for each in self.model.lanes if each[:2] == (patient, "tumour")])
        self.drop(lambda each: each.sample == sample)

    def remove_patient(self) -> None:
        patient = self.any_lane().patient
        self.drop(lambda each: each.patient == patient)

    def reorder_sheet(self) -> None:
        self.chance.shuffle(self.model.lanes)

    def save_sheet_otherwise(self) -> None:
        self.separator, self.title = self.chance.choice(";\t"), self.chance.choice(["\ufeff", "Our samples\n\n"])

    def swap_samples(self) -> None:
        """Two tubes were mixed up."""
        one, other = self.chance.sample(list({each.sample: each for each in self.model.lanes}.values()), 2)
        roles = {one.sample: other[:2], other.sample: one[:2]}
        self.model.lanes = [Lane(*roles.get(each.sample, each[:2]), *each[2:]) for each in self.model.lanes]

    def edit_raw(self) -> None:
        self.write(f"raw/{self.any_lane().name}", f"edit {next(self.numbers)}\n")

    def comment_raw(self) -> None:
        """`trim` makes the same of it."""
        name = f"raw/{self.any_lane().name}"
        self.write(name, f"{self.model.on_disk(name)}# comment\n")

    def touch_raw(self) -> None:
        (self.model.folder / f"raw/{self.any_lane().name}").touch()

    def edit_genome(self) -> None:
        self.write("genome", f"genome {next(self.numbers)}\n")

    def delete_output(self) -> str:
        name = self.chance.choice(
            [each for each in self.model.jobs() if self.model.on_disk(each) and not each.startswith(TEMPORARY)]
        )
        self.model.spoilt.add(name)
        self.model.lost.add((name, self.model.on_disk(name)))
        (self.model.folder / name).unlink()
        return name

    def edit_output(self) -> str:
        name = self.delete_output()
        self.write(name, "edited\n")
        return name

    def toggle_quality(self) -> None:
        self.model.arguments["quality"] ^= 1

    def toggle_width(self) -> None:
        self.model.arguments["width"] ^= 1

    def choose_contigs(self) -> None:
        self.model.arguments["contigs"] = "".join(self.chance.sample("123", self.chance.randint(1, 2)))

    def toggle_command(self) -> str:
        step = self.chance.choice(STEPS)
        self.model.editions[step] ^= 1
        return step

    def move_project(self) -> None:
        self.model.folder = self.model.folder.rename(self.model.folder.with_name(f"moved {next(self.numbers)}"))

    # --- ways to run ---

    def run_all(self) -> None:
        self.check()

    def run_and_change_back(self) -> None:
        toggle = self.chance.choice([self.toggle_quality, self.toggle_width])
        for _ in range(2):
            self.check()
            toggle()
        self.check()

    def run_only(self) -> None:
        key = self.chance.choice(["patient", "sample"])
        again = self.chance.choice([None, "merge", "trim"])
        self.check(only={key: getattr(self.any_lane(), key)}, again=again)

    def run_until(self) -> None:
        self.check(until=self.chance.choice(STEPS[:-1]))

    def run_again(self) -> None:
        self.check(again=self.chance.choice(STEPS))

    def run_damaged_and_repair(self) -> None:
        name = self.any_lane().name
        whole = self.model.on_disk(f"raw/{name}")
        self.write(f"raw/{name}", DAMAGED)
        failed = self.check(damaged=f"trimmed/{name}")
        self.write(f"raw/{name}", self.chance.choice([whole, f"repair {next(self.numbers)}\n"]))
        self.check(retries=self.chance.choice([failed, None]))

    def run_and_adopt(self) -> None:
        self.check()
        shutil.rmtree(self.model.folder / ".meshflow/receipts")
        assert adopt(self.save(), self.model.arguments).counts == {"adopted": len(self.model.jobs())}
        self.model.note_adopted()
        self.check_idle()

    # --- checks ---

    def prospects(self, **part) -> dict[str, set[str]]:
        """The outputs by what the dry run says of their commands."""
        jobs, tasks = self.model.jobs(), dry_run(self.save(), self.model.arguments, **part).tasks
        found: dict[str, set[str]] = {"run": set(), "may_run": set(), "kept": set(), "left_out": set()}
        for step in {each.step for each in tasks}:
            names = [name for name, job in jobs.items() if job.step == step]
            own = [each for each in tasks if each.step == step]
            if own[0].has_rows and own[0].prospect == "left_out":
                own *= len(names)
            for name, task in zip(names, own, strict=True):
                found[task.prospect].add(name)
        return found

    def execute(self, state: State, retries=None, **options):
        """The run, and the commands that it has started."""
        self.journal.write_text("")
        run = retries.retry() if retries else self.client.submit(self.save(), self.model.arguments, **options)
        assert run.wait(PATIENCE_S) is state, run.reason
        return run, self.journal.read_text().split()

    def scope(self, only, until) -> tuple[set[str], set[str]]:
        """The commands that may run in a part, and those whose outputs must be right after it."""
        jobs = self.model.jobs()
        asked = self.model.above(name for name, job in jobs.items() if until in (None, job.step))
        if not only:
            return asked, asked
        ((key, value),) = only.items()
        pairs = [[getattr(each, key) for each in jobs[name].lanes] for name in asked if jobs[name].step == "call"]
        values = {value}.union(*[pair for pair in pairs if value in pair])
        asked = {name for name in asked if any(getattr(each, key) in values for each in jobs[name].lanes)} | {"indexed"}
        due = {name for name in asked if all(getattr(each, key) in values for each in jobs[name].lanes)}
        return asked, due

    def check(self, *, damaged=None, retries=None, only=None, until=None, again=None):
        print(f"  run with {damaged=} {retries=} {only=} {until=} {again=}")
        model, part = self.model, {"only": only, "until": until, "again": again}
        jobs, contents = model.jobs(), model.contents()
        asked, due = self.scope(only, until)
        stopped = {name for name in jobs if damaged in model.above([name])}
        forced = {name for name in asked if jobs[name].step == again}
        wanted = {name for name in asked if jobs[name].step == until}
        needed, before = model.needed(forced, wanted), {name: model.on_disk(name) for name in jobs}

        plan = self.prospects(**part)
        run, started = self.execute(State.FAILED if damaged else State.COMPLETED, retries, keep_going=True, **part)
        ran = set(started)
        print("    ran", *started)

        for name in jobs:
            if not name.startswith(TEMPORARY):
                stale = [] if name in due - stopped else [before[name]]
                assert model.on_disk(name) in [contents[name], *stale], name
        if not (damaged or only or until):
            assert [name for name in jobs if name.startswith(TEMPORARY) and model.on_disk(name)] == []
        if self.is_noisy:
            if not damaged:
                self.check_idle(only=only, until=until)
            return run

        assert sorted(started) == sorted(ran), "a command has run twice"
        assert plan["run"] - stopped - ran == set(), "the dry run has named too much"
        assert ran - plan["run"] - plan["may_run"] == set(), "the dry run has named too little"
        assert plan["run"] or not plan["may_run"], "the dry run has doubts without a cause"
        assert ran - needed == set(), "these have run without need"
        assert ran - asked <= {each for name in ran for each in jobs[name].inputs if each.startswith(TEMPORARY)}
        assert (forced & due) - ran == set(), "--again has left these out"
        assert ran & stopped <= {damaged}
        model.note_made(ran - stopped)
        return run

    def check_idle(self, **part) -> None:
        assert self.execute(State.COMPLETED, **part)[1] == []


CHANGES = [
    *(Days.add_lane, Days.add_sample, Days.add_patient, Days.remove_lane, Days.remove_sample, Days.remove_patient),
    *(Days.reorder_sheet, Days.save_sheet_otherwise, Days.swap_samples, Days.move_project),
    *(Days.edit_raw, Days.comment_raw, Days.touch_raw, Days.edit_genome, Days.delete_output, Days.edit_output),
    *(Days.toggle_quality, Days.toggle_width, Days.choose_contigs, Days.toggle_command),
]
RUNS = [
    *(Days.run_all, Days.run_and_change_back, Days.run_damaged_and_repair, Days.run_and_adopt),
    *(Days.run_only, Days.run_only, Days.run_until, Days.run_again, Days.run_all, Days.run_all),
]


@pytest.fixture(scope="module")
def journal(tmp_path_factory):
    folder = tmp_path_factory.mktemp("programs")
    (folder / "note").write_text('#!/bin/sh\necho "$1" >> "$0.txt"\n')
    (folder / "note").chmod(0o755)
    return folder / "note.txt"


@pytest.fixture(scope="module")
def client(journal):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{journal.parent}:{os.environ['PATH']}")
        with local_mesh(2) as client:
            yield client


@pytest.mark.parametrize("seed", SEEDS)
def test_daily_moves(client, journal, tmp_path, seed):
    """A seed makes each change and each kind of run, in an order of its own. Every third one has noise; because it
    repeats its runs, it makes half of them."""
    days = Days(client, journal, tmp_path / "lab", seed, is_noisy=seed % 3 == 1)
    days.check()
    changes = iter(days.chance.sample(CHANGES, len(CHANGES)))
    runs = days.chance.sample(RUNS, len(RUNS) // 2 if days.is_noisy else len(RUNS))
    for run in runs:
        for change in itertools.islice(changes, len(CHANGES) // len(runs)):
            print(change.__name__, change(days) or "")
        run(days)
    days.check()
    days.check_idle()
