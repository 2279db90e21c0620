"""Series of tasks that differ only in their names are found, and a dag is described as if each were looked at."""

from hypothesis import given
from hypothesis import strategies as st

from meshflow.models import Dag
from meshflow.models.task import BaseTask
from meshflow.models.task_series import find_series, split_series
from meshflow.packing.bundles import Bundle, pack_tasks
from meshflow.tasks import PythonTask


class Routed(BaseTask):
    @property
    def queue(self):
        return f"for-{self.name}"


KINDS = {
    "plain": lambda name: PythonTask(name, print),
    "other code": lambda name: PythonTask(name, repr),
    "no code": lambda name: PythonTask(name),
    "gpu": lambda name: PythonTask(name, print, queue="gpu"),
    "forced": lambda name: PythonTask(name, print, force_run=True),
    "retried": lambda name: PythonTask(name, print, retries=2),
    "base": BaseTask,
    "routed": Routed,
}


def made(kinds):
    return [KINDS[kind](f"t{number}") for number, kind in enumerate(kinds)]


def test_series_splits_where_attribute_or_extra_value_differs():
    tasks = made(["base", *["plain"] * 6, "forced", "plain", "plain"])
    found = split_series(find_series(tasks, [task.name for task in tasks]), "aaaabbbbbb")
    assert found == [range(1), range(1, 4), range(4, 7), range(7, 8), range(8, 10)]


@given(st.lists(st.tuples(st.sampled_from(sorted(KINDS)), st.integers(1, 9)), max_size=6))
def test_tasks_in_series_get_same_spec_and_payload_as_alone(rows):
    tasks = made([kind for kind, count in rows for _ in range(count)])
    digests, bundles = pack_tasks(tasks)
    together = Dag("d", schema=dict.fromkeys(tasks)).spec(digests)
    for task, spec, digest in zip(tasks, together.tasks, digests, strict=True):
        assert (spec,) == Dag("d", schema={task: None}).spec([digest]).tasks
        loaded = Bundle(bundles[digest]).task(task.name)
        assert (type(loaded).__name__, vars(loaded)) == (type(task).__name__, vars(task))
