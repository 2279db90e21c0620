"""When a failure is put down to its host."""

import pytest

from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Dispatcher, DispatchSettings
from meshflow.core.dispatch.host_faults import Blames, Failure, HostFaults
from meshflow.protocol.member import Member
from meshflow.protocol.outcomes import ErrorKind

HOST, PROGRAM, OTHER = ErrorKind.HOST, ErrorKind.PROGRAM, ErrorKind.OTHER


class Hosts:
    def __init__(self, names="abc", running=""):
        self.names, self.histories = [*names], {}
        self.dispatcher = Dispatcher(DispatchSettings(), "me")
        self.dispatcher.set_members([Member(each, "", host=f"h{each}", queues=("task",), slots=1) for each in names])
        self.faults = HostFaults(self.dispatcher, "task", lambda _: running, Blames())

    def fail(self, job, node, error, kind="fit", now=0.0):
        failure = Failure(node, f"h{node}", error)
        self.histories[job] = self.faults.failed(kind, self.histories.get(job, ()), failure, self.names, now)
        return self.histories[job][-1].is_excused

    def complete(self, node):
        self.faults.completed("fit", node, (), 0.0)

    def takers(self, job=None, kind="fit"):
        avoided = self.faults.avoided(kind, self.histories.get(job, ()))
        constraints = Constraints("task", avoided=avoided, exclusions=self.faults.exclusions(kind))
        return "".join(self.dispatcher.match(constraints).nodes)


@pytest.mark.parametrize(
    ("completed", "running", "excused"),
    [("", "", [HOST]), ("", "b", [HOST, PROGRAM]), ("b", "", [HOST, PROGRAM]), ("ab", "b", [HOST])],
)
@pytest.mark.parametrize("error", ErrorKind)
def test_a_first_failure_is_judged_by_its_type_and_by_the_other_hosts(completed, running, excused, error):
    hosts = Hosts(running=running)
    for node in completed:
        hosts.complete(node)
    assert hosts.fail(1, "a", error) == (error in excused)


def test_a_host_that_raises_anything_for_every_job_costs_two_jobs_and_is_tried_again_later():
    hosts = Hosts()
    hosts.complete("b")
    assert [hosts.fail(job, "a", OTHER) for job in range(4)] == [False, False, True, True]
    assert (hosts.takers(), hosts.takers(kind="plot")) == ("bc", "abc")
    hosts.faults.readmit(hosts.faults.deadline())
    assert hosts.takers() == "bc"
    hosts.faults.readmit(60.0)
    assert (hosts.takers(), hosts.fail(9, "a", OTHER, now=60.0), hosts.takers()) == ("abc", True, "bc")


def test_a_bug_is_never_excused_and_leaves_all_hosts_at_work():
    hosts = Hosts(running="abc")
    assert not any(hosts.fail(job, node, OTHER) for job, node in enumerate("aaaabbbbcccc"))
    assert hosts.takers() == "abc"


@pytest.mark.parametrize(("job", "error"), [(0, HOST), (7, OTHER)])
def test_bad_input_that_fails_on_a_working_host_too_clears_the_first_host(job, error):
    hosts = Hosts()
    hosts.complete("b")
    for each in range(3):
        hosts.fail(each, "a", error)
    assert (hosts.takers(), hosts.fail(job, "b", error), hosts.takers()) == ("bc", False, "abc")


def test_missing_files_in_different_kinds_exclude_a_host_from_all():
    hosts = Hosts()
    for kind in ("load", "fit", "plot"):
        hosts.fail(kind, "a", HOST, kind)
    assert hosts.takers(kind="merge") == "bc"


def test_every_job_avoids_its_own_host_however_many_there_are():
    names = [chr(0x100 + number) for number in range(100)]
    hosts = Hosts(names)
    for node in names:
        hosts.fail(node, node, OTHER)
    assert all(set(hosts.takers(node)) == set(names) - {node} for node in names)


def test_nothing_is_excused_on_a_single_host():
    hosts = Hosts("a")
    assert (any(hosts.fail(job, "a", HOST) for job in range(5)), hosts.faults.excluded) == (False, {})


def test_waiting_jobs_are_queued_again_only_once_however_often_a_node_is_excluded():
    hosts = Hosts()
    for job in range(30):
        hosts.fail(job, "a", HOST)
        if job % 3 == 2:
            assert hosts.takers() == "bc"
            hosts.complete("a")
    assert (hosts.takers(), hosts.faults.revision) == ("abc", 2)  # For this kind, and for all kinds.


def test_a_node_is_not_kept_idle_while_no_other_host_can_be_compared():
    hosts = Hosts()
    for job in range(3):
        hosts.fail(job, "a", OTHER)
    hosts.faults.readmit(hosts.faults.deadline())
    hosts.fail(3, "a", OTHER)
    assert hosts.takers() == "abc"
    hosts.complete("b")
    assert (hosts.fail(4, "a", OTHER), hosts.takers()) == (True, "bc")


def test_a_job_is_excused_only_once_for_each_host():
    hosts = Hosts()
    hosts.complete("c")
    assert [hosts.fail(1, node, HOST) for node in "ab" * 10] == [True, True] + [False] * 18
