"""Which workflows get to nodes of version 0.1.0, and which are refused."""

from types import SimpleNamespace

import pytest

from meshflow import task, workflow
from meshflow.core.run.old_nodes import LaterTasks
from meshflow.errors import UsageError
from meshflow.packing.bundles import pack_tasks
from meshflow.packing.submission import pack_dag
from meshflow.protocol.member import PoolOffer
from meshflow.protocol.structs import replace
from meshflow.session.runs.upgrade_check import check_nodes
from meshflow.tasks import ShellTask
from meshflow.version import BUILD
from meshflow.volumes import Volume, find_files
from tests.core.builders import ANN, BOB, member, workflow_record

give = task(name="give")(lambda value=1: value)
OLD = member(BOB, build=3, name="bob")


async def later():
    return 1


def check(function, members, **fields):
    submission = pack_dag("w", workflow(volume=Volume("lab", "/data/lab"))(function)())
    check_nodes(workflow_record(**fields), submission, SimpleNamespace(living=lambda: members, nodes=list))
    return submission


def test_plain_workflow_goes_to_old_nodes():
    (dag,) = check(lambda: give.options(cache=True).map([give(), 2]), [OLD]).dags.values()
    assert not LaterTasks(dag).kinds


@pytest.mark.parametrize(
    ("function", "queue"),
    [
        (lambda: find_files("$name"), "task"),
        (lambda: ShellTask("step", "true").map([{}]), "task"),
        (lambda: give(give()["peak"]), "task"),
        (lambda: (give(), give()), "task"),
        (lambda: task(later)(), "task"),
        (lambda: give.options(cpus=2)(), "task"),
        (lambda: give.options(always=True)(), "dag"),
        (lambda: give.options(skip_failed=True).map([1]), "dag"),
        (lambda: give(after=give()), "dag"),
    ],
)
def test_new_feature_is_refused_if_a_queue_has_only_old_nodes(function, queue):
    others = tuple({"workflow", "dag", "task"} - {queue})
    with pytest.raises(UsageError, match=f"all nodes for the queue '{queue}' have this version; upgrade bob"):
        check(function, [OLD, member(ANN, build=BUILD, queues=others)])
    check(function, [OLD, member(ANN, build=BUILD)])


@pytest.mark.parametrize("settings", [{}, {"numpy.errors": b"raise"}])
def test_a_task_with_settings_of_libraries_avoids_old_nodes_which_would_ignore_them(settings):
    (digest,), payloads = pack_tasks([ShellTask("step", "true")], library_settings=settings)
    (dag,) = check(lambda: give(), [member(ANN, build=BUILD)]).dags.values()
    later = LaterTasks(replace(dag, payloads=dict.fromkeys(dag.payloads, b"") | payloads))
    assert (digest in later.with_settings, later.is_empty, later.kinds) == (bool(settings), not settings, [])


@pytest.mark.parametrize("has_new_node", [False, True])
def test_submission_warns_if_settings_of_libraries_will_be_ignored(has_new_node, caplog):
    submission = pack_dag("w", workflow(lambda: give())())
    ((name, dag),) = submission.dags.items()
    (payload,) = pack_tasks([ShellTask("step", "true")], library_settings={"numpy.errors": b"raise"})[1].values()
    submission = SimpleNamespace(dags={name: replace(dag, payloads=dict.fromkeys(dag.payloads, payload))})
    members = [OLD, member(ANN, build=BUILD)] if has_new_node else [OLD]
    check_nodes(workflow_record(), submission, SimpleNamespace(living=lambda: members, nodes=list))
    assert ["do not hold on the queue 'task'" in each for each in caplog.messages] == [True] * (not has_new_node)


def test_a_pool_counts_as_a_new_node():
    login = member(ANN, build=BUILD, queues=("workflow", "dag"))
    with pytest.raises(UsageError, match="upgrade bob"):
        check(lambda: find_files("$name"), [OLD, login])
    check(lambda: find_files("$name"), [OLD, replace(login, pools=(PoolOffer("p", ("task",), "", ""),))])


def test_keep_going_is_refused_beside_any_old_node():
    with pytest.raises(UsageError, match="do not know --keep-going; upgrade bob"):
        check(lambda: give(), [OLD, member(ANN, build=BUILD)], keep_going=True)
