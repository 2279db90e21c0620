"""An owner with a pipeline of temporary files, on made-up nodes that end their jobs in any order."""

import json
import random
from itertools import count

import pytest

from meshflow.core.owner.validation import contradictions
from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.effects import Send
from meshflow.protocol.messages import Cancel
from meshflow.protocol.records import State, Temporary, Value
from meshflow.version import BUILD
from tests.core.builders import ANN, BOB, ME, dag, dag_record, ending, finished, member, task
from tests.core.driven import WALL, DrivenDag

GROUPS = ((0, 1), (2,), (3, 4))
READS = {"trim": (), "align": ("trim",), "stats": ("trim",), "index": ("align",), "merge": ("align", "index")}
READS |= {"table": ("merge", "stats")}
TEMPORARY = ("trim", "align")


def step(name, parent, **fields):
    return task(name, splits=(parent,), follows=(parent,), has_files=True, has_cache=True, **fields)


def remover(maker, *readers):
    parents = (maker, *readers)
    return task(f"remove_{maker}", splits=parents, follows=parents, is_remover=True, is_eager=True)


def pipeline(*, follows):
    after = "meshflow.after"
    return dag(
        "sheet trim align stats index group merge table remove_trim remove_align",
        "sheet>trim trim>align trim>stats align>index index>group group>merge merge>table stats>table "
        f"trim>remove_trim align>remove_trim:{after} stats>remove_trim:{after} "
        f"align>remove_align index>remove_align:{after} merge>remove_align:{after}",
        step("trim", "sheet"),
        step("align", "trim", is_eager=True),
        step("stats", "trim"),
        step("index", "align", is_eager=follows)._replace(follows=("align",) * follows),
        task("group", splits=("index",), follows=("index",), is_eager=True),
        step("merge", "group"),
        task("table", has_files=True, has_cache=True),
        remover("trim", "align", "stats"),
        remover("align", "index", "merge"),
    )


class World:
    """A file is named like its maker. Its content is a number, and a value has those of the files so far."""

    def __init__(self, chance, noisy):
        self.chance, self.noisy = chance, noisy
        self.files, self.receipts, self.contents, self.serial = {}, {}, {}, count()
        self.ran, self.broken = [], ()
        self.slow = ()
        """Jobs with these names end only when no others are left."""
        self.files_at = {}
        """The files that the last job of each name has found."""

    def work(self, job):
        name = job.name.partition("[")[0]
        self.files_at[job.name] = {*self.files}
        known = {}
        for each in job.inputs:
            known |= json.loads(each.value.inline or "{}")
        if name == job.name and name not in ("sheet", "table"):
            return self.split(job, name)
        if name.startswith("remove_"):
            self.files.pop(job.name.removeprefix("remove_"), None)
        if name not in READS:
            return self.end(job, known)
        inputs = {key: content for key, content in known.items() if key.partition("[")[0] in READS[name]}
        earlier, content = self.receipts.get(job.name, (None, None))
        is_kept = earlier == inputs and not job.directives.must_run and (job.name in self.files or name in TEMPORARY)
        if not is_kept:
            lacking = tuple(key for key in inputs if key not in self.files)
            if job.directives.is_probe:
                return finished(job.attempt, State.QUEUED, temporary=Temporary(absent=lacking))
            if job.name in self.broken or any(self.files.get(key) != inputs[key] for key in inputs):
                return finished(job.attempt, State.FAILED, reason=f"lacks {lacking}")
            self.ran.append(job.name)
            same = self.contents.setdefault(repr((job.name, sorted(inputs.items()))), next(self.serial))
            content = self.files[job.name] = next(self.serial) if name in self.noisy else same
            self.receipts[job.name] = inputs, content
        absent = (job.name,) * (job.name not in self.files)
        temporary = Temporary((job.name,), absent, str(content)) if name in TEMPORARY else None
        return self.end(job, known | {job.name: content}, temporary=temporary, reason="cached" * is_kept)

    def split(self, job, name):
        follows = any(each.count for each in job.inputs)
        items = [each.value for each in job.inputs if each.is_item]
        rows = items if items and not name.startswith("remove_") else [Value()] * 5
        rows = [Value()] * 3 if name in ("group", "merge") else rows
        links = {"index": GROUPS} if name == "group" else None
        return finished(job.attempt, value=Value(), rows=tuple(rows), follows=follows, links=links)

    def end(self, job, known, **fields):
        return finished(job.attempt, value=Value(json.dumps(known).encode()), **fields)

    def run(self, spec, takeovers):
        self.ran, log, jobs, epochs = [], [], [], count(1)
        while True:
            epoch, numbers = next(epochs), count(1)
            fold = DagRun(spec, keeps_ends=False, keep_going=True)
            driven = DrivenDag(spec, *log, fold=fold, epoch=epoch, adopt_s=0.0, record=dag_record(keep_going=True))
            driven.dispatcher.set_members([member(node, build=BUILD) for node in (ME, ANN, BOB)])
            effects = driven.owner.begin([ME, ANN, BOB], epoch > 1, 0.0, WALL)
            for node in (ME, ANN, BOB) if epoch > 1 else ():
                effects += driven.owner.liveness.on_holding(node, [job.attempt for job in jobs if node == ANN], 0.0)
            while True:
                effects += driven.owner.wake(0.0)
                for _ in range(2):
                    written = driven.write()
                    log += written.entries
                    effects += written.released
                    jobs += driven.owner.make_jobs(driven.owner.sendable(self.queued(driven)), ANN, 0.0)
                scheduler = driven.owner.scheduler
                assert [*scheduler.states.illegal_transitions(), *contradictions(scheduler, driven.dispatcher)] == []
                cancels = [each.message for each in effects if isinstance(each, Send)]
                ended = {attempt for each in cancels if isinstance(each, Cancel) for attempt in each.attempts}
                jobs, effects = [job for job in jobs if job.attempt not in ended], []
                if not jobs:
                    return driven.fold, log
                if self.chance.random() < takeovers:
                    log += driven.write().entries
                    break
                quick = [at for at, job in enumerate(jobs) if job.name not in self.slow]
                report = self.work(jobs.pop(self.chance.choice(quick or range(len(jobs)))))
                effects = driven.report(report, first=next(numbers))

    def queued(self, driven):
        return driven.dispatcher.remove_run(driven.owner.run)


@pytest.mark.parametrize("follows", [True, False])
@pytest.mark.parametrize("noisy", [(), ("trim",), ("align",), TEMPORARY])
def test_any_order_gives_consistent_files_and_a_second_run_does_nothing(noisy, follows):
    spec = pipeline(follows=follows)
    for seed in range(4):
        world = World(chance := random.Random(seed), noisy)
        for turn in range(4):
            lasting = sorted(world.files)
            gone = chance.sample(lasting, min(len(lasting), chance.randint(1, 3)))
            for name in gone:
                del world.files[name]
            fold, log = world.run(spec, takeovers=0.02 * (seed % 2))
            assert (fold.is_done, ending(fold)) == (True, (State.COMPLETED, "")), (seed, turn)
            assert not [name for name in world.files if name.startswith(TEMPORARY)], (seed, turn)
            for inputs, _ in world.receipts.values():
                assert inputs == {name: world.receipts[name][1] for name in inputs}, (seed, turn)
            if turn and not noisy:
                assert sorted(name for name in world.ran if not name.startswith(TEMPORARY)) == sorted(gone)
                assert len(world.ran) == len({*world.ran}), (seed, turn)
            replayed = DagRun(spec, keep_going=True)
            for entry in log:
                replayed.apply(entry)
            assert (replayed.states, replayed.counts.done) == (fold.states, replayed.counts.total)
        world.run(spec, 0.0)
        assert world.ran == [], seed


def test_maker_that_fails_the_second_time_blocks_its_reader():
    spec, world = pipeline(follows=True), World(random.Random(0), ())
    world.run(spec, 0.0)
    del world.files["merge[0]"], world.files["merge[1]"]
    world.broken = ("trim[0]",)
    fold, _ = world.run(spec, 0.0)
    assert (fold.is_done, ending(fold)[0]) == (True, State.FAILED)
    assert [name for name in ("merge[0]", "merge[1]") if name in world.files] == ["merge[1]"]
    assert fold.states[fold.tasks.names.index("merge[0]")] is State.STOPPED


@pytest.mark.parametrize("follows", [True, False])
@pytest.mark.parametrize(("slow", "takeovers"), [("merge", 0.0), ("merge[1]", 0.0), ("merge[1]", 0.2)])
def test_file_stays_while_its_kept_reader_may_have_to_run(slow, takeovers, follows):
    spec = pipeline(follows=follows)
    world = World(random.Random(0), ())
    world.run(spec, 0.0)
    world.files["trim[2]"] = world.receipts["trim[2]"][1]
    del world.files["merge[1]"]
    world.slow = (slow,)
    fold, _ = world.run(spec, takeovers)
    assert (fold.is_done, world.ran) == (True, ["align[2]", "merge[1]"])
    assert not [name for name in world.files if name.startswith(TEMPORARY)]


def test_file_waits_neither_for_other_rows_nor_for_the_successors_of_a_reader_that_has_run():
    spec = pipeline(follows=True)
    world = World(random.Random(0), ())
    world.slow = ("merge[1]",)
    for _ in range(2):
        world.run(spec, 0.0)
        assert [name for name in world.files_at["merge[1]"] if name.startswith(TEMPORARY)] == ["align[2]"]
        del world.files["merge[1]"], world.files["stats[0]"]


@pytest.mark.parametrize("broken", ["align[2]", "index"])
def test_run_ends_if_an_outdated_map_cannot_be_split_again(broken):
    class Breaking(World):
        def work(self, job):
            if job.name in self.broken and self.ran:
                return finished(job.attempt, State.FAILED)
            return super().work(job)

    spec = pipeline(follows=False)
    world = Breaking(random.Random(0), ("trim",))
    world.run(spec, 0.0)
    del world.files["merge[1]"]
    world.broken = (broken,)
    fold, _ = world.run(spec, 0.0)
    assert (fold.is_done, ending(fold)[0]) == (True, State.FAILED)
    assert {fold.states[fold.tasks.names.index(name)] for name in ("index[0]", "merge[1]", "table")} == {State.STOPPED}


def test_maker_that_runs_twice_gets_its_removed_input_again():
    spec = pipeline(follows=True)
    world = World(random.Random(0), ("trim",))
    world.run(spec, 0.0)
    world.files["align[4]"] = world.receipts["align[4]"][1]
    del world.files["stats[3]"], world.files["stats[4]"]
    world.slow = ("stats[4]",)
    fold, _ = world.run(spec, 0.0)
    assert (ending(fold), world.ran.count("align[3]")) == ((State.COMPLETED, ""), 2)
