"""Where a client lets its calls start, and what it learns from those that are returned."""

import pytest

from meshflow.core.caller.call_batches import Function
from meshflow.core.caller.project_calls import CallProject
from meshflow.protocol.directives import Start
from meshflow.protocol.member import HostPath
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, ErrorInfo, Outcome
from meshflow.protocol.project import ProjectHost
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, member
from tests.core.calling import GPU, ONCE, SQUARE, Calling, failed

HOME = member(ANN, host="home")
OTHER = member(BOB, host="other", queues=("task", "gpu"))
USED = Outcome(Cause.NEEDS_PROJECT, "gain.txt")


class Projects:
    host = "home"

    def find(self, function):
        return CallProject(ProjectHost(HostPath("home", "/project"), ()), b"project")


def sent_to_other(function: Function):
    calling = Calling(projects=Projects())
    calling.caller.set_members([HOME, OTHER])
    calling.grant(BOB, 100)
    calling.add(b"a", function=function)
    (job,) = calling.jobs(BOB)
    return calling, job


def give_back(calling, node, job, outcome):
    calling.report(node, with_outcome(failed(job.attempt, state=State.QUEUED), outcome))
    calling.grant(node, 101, 1)


@pytest.mark.parametrize(
    ("function", "start"),
    [
        (SQUARE, Start.PROJECT_OR_STAND_IN),
        (ONCE, Start.PROJECT),
        (replace(SQUARE, here="/project"), Start.PROJECT),
        (GPU, Start.ANYWHERE),
    ],
)
def test_only_calls_that_can_be_repeated_at_home_try_a_stand_in(function, start):
    _, job = sent_to_other(function)
    assert (job.project, job.directives.start) == (b"project", start)


def test_a_returned_call_waits_for_home_and_other_functions_still_spread():
    calling, job = sent_to_other(SQUARE)
    give_back(calling, BOB, job, USED)
    calling.add(b"b", function=Function("cube's code", "cube"))
    assert [each.name for each in calling.jobs(BOB)] == ["cube"]
    calling.grant(ANN, 1)
    assert [(each.calls, each.project) for each in calling.jobs(ANN)] == [((b"a",), b"")]
    assert (calling.pop_ended(), len(calling.caller.projects.notes)) == ([], 1)


def test_a_returned_call_does_not_wait_for_a_home_that_is_gone():
    calling, job = sent_to_other(SQUARE)
    give_back(calling, BOB, job, USED)
    calling.caller.set_members([OTHER])
    calling.flush()
    assert [each.directives.start for each in calling.jobs(BOB)] == [Start.ANYWHERE]


def test_a_returned_call_does_not_wait_for_a_home_that_cannot_load_it():
    calling, job = sent_to_other(SQUARE)
    give_back(calling, BOB, job, USED)
    calling.grant(ANN, 1)
    (job,) = calling.jobs(ANN)
    calling.report(ANN, with_outcome(failed(job.attempt), Outcome(Cause.UNLOADABLE, "no module 'torch'")))
    assert [each.directives.start for each in calling.jobs(BOB)] == [Start.ANYWHERE]


def test_a_call_that_has_missed_a_file_of_its_node_starts_in_the_folder_of_the_node():
    calling, job = sent_to_other(SQUARE)
    give_back(calling, BOB, job, Outcome(Cause.NEEDS_PROJECT, error=ErrorInfo(is_in_node_folder=True)))
    assert [each.directives.start for each in calling.jobs(BOB)] == [Start.NODE_FOLDER]


def test_closures_of_one_name_are_not_all_tried_in_vain():
    calling, job = sent_to_other(Function("code 0", "read"))
    for number in range(1, 9):
        give_back(calling, BOB, job, USED)
        calling.grant(BOB, 101 + number)
        calling.add(b"a", function=Function(f"code {number}", "read"))
        jobs = calling.jobs(BOB)
        assert len(jobs) == (number < 8)
        job = next(iter(jobs), None)
