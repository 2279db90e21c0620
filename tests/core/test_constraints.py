"""Which nodes match the constraints of a job, and why the others do not."""

import pytest

from meshflow.core.dispatch.constraints import Constraints, PackageGrades, match, requirements
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import NO_DISK, HostPath, Member
from meshflow.protocol.software import Grade
from meshflow.protocol.waits import Mismatch


def node(name, **fields):
    return Member(
        name, "", **{"host": f"{name}-host", "queues": ("task", "task@tomo"), "resources": "gpus=1", **fields}
    )


def graded(used=(), **grades):
    packages = PackageGrades(used)
    packages.grades = grades
    return packages


@pytest.mark.parametrize(
    ("constraints", "fields", "mismatch"),
    [
        (requirements("task"), {"queues": ("gpu", "task@tomo")}, Mismatch.QUEUE),
        (requirements("task@tomo"), {"queues": ("task", "task@other")}, Mismatch.QUEUE),
        (requirements("task"), {"is_draining": True}, Mismatch.DRAINING),
        (requirements("task", at_most_once=True), {"lifetime_s": 60}, Mismatch.LIFETIME),
        (requirements("task", read_needs("gpus=1")), {"resources": "cpus=4"}, Mismatch.RESOURCES),
        (Constraints("task", folders=(HostPath("down", "/lab"),), without_folders=("odd",)), {}, Mismatch.FOLDER),
        (requirements("task"), {"ailment": NO_DISK}, Mismatch.UNHEALTHY),
        (Constraints("task", packages=graded(odd=Grade.OTHER)), {}, Mismatch.PACKAGES),
        (Constraints("task", avoided=(("odd-host", 1),)), {}, Mismatch.AVOIDED),
    ],
)
def test_a_requirement_excludes_a_node_and_a_preference_only_beside_a_better_one(constraints, fields, mismatch):
    odd = node("odd", **fields)
    assert match(constraints, [odd, node("good")]) == ({"good": None}, {"odd": mismatch})
    assert bool(match(constraints, [odd]).nodes) == mismatch.is_preference


def test_packages_count_before_avoidance_and_a_better_node_that_is_gone_is_awaited():
    constraints = Constraints("task", packages=graded(["good"], odd=Grade.OTHER), avoided=(("good", 9),))
    assert [*match(constraints, [node("odd"), node("good")]).nodes] == ["good"]
    assert [*match(constraints, [node("odd")]).nodes] == []


@pytest.mark.parametrize("queue", ["a (on nodes that fit) b", "task (on nodes without a lifetime)", "@", "a@", "a@b@c"])
def test_any_text_is_a_queue_of_its_own(queue):
    assert requirements(queue).queue_option == queue
    assert [*match(requirements(queue), [node("own", queues=(queue,), lifetime_s=9), node("other")]).nodes] == ["own"]


def test_a_limit_lets_every_node_run_a_job_unless_a_node_offers_its_name():
    plain, offering = node("plain", limits=("2 0 0 laser",)), node("own", limits=("2 0 0 laser",), resources="laser=1")
    assert [*match(requirements("task", read_needs("laser=1")), [plain]).nodes] == ["plain"]
    assert [*match(requirements("task", read_needs("laser=1")), [plain, offering]).nodes] == ["own"]


def test_a_node_of_an_earlier_version_gets_no_step_with_the_folder_of_a_client():
    constraints = Constraints("task", folders=(HostPath("ann@laptop", "/project"),))
    nodes = [node("old", build=10), node("new", build=11)]
    assert match(constraints, nodes) == ({"new": None}, {"old": Mismatch.FOLDER})


@pytest.mark.parametrize(("grade", "able"), [(Grade.OTHER, ["odd"]), (Grade.LACKING, []), (Grade.UNLOADABLE, [])])
def test_a_node_without_the_packages_does_not_replace_one_that_waits_for_a_folder(grade, able):
    folders = (HostPath("down", "/lab"),)
    constraints = Constraints("task", folders=folders, without_folders=("good",), packages=graded(odd=grade))
    assert [*match(constraints, [node("odd"), node("good")]).nodes] == able
