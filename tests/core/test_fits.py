"""Which nodes get the jobs of a run when their packages differ, and what the user is told."""

import pytest

from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Dispatcher, DispatchSettings
from meshflow.core.dispatch.fits import Fits
from meshflow.protocol.needs import Needs
from meshflow.protocol.profile import profile_key
from meshflow.protocol.software import AskFit, Fit, FitAnswer, Grade, Package, Role, Software, compare
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, ME, RUN, member

TASK = Constraints("task")
PROFILE = b"profile"
OTHER, LACKING = Fit(Grade.OTHER, "gauge 3.1 instead of 2.2"), Fit(Grade.LACKING, "no gauge")


@pytest.mark.parametrize(
    ("role", "version", "grade"),
    [
        (Role.NEEDED, "2.2.7", Grade.SAME),
        (Role.NEEDED, "2.2.9", Grade.NEAR),
        (Role.NEEDED, "2.2.7+cpu", Grade.NEAR),
        (Role.NEEDED, "2.3.7", Grade.OTHER),
        (Role.NEEDED, None, Grade.LACKING),
        (Role.POSSIBLE, "3.0", Grade.OTHER),
        (Role.POSSIBLE, None, Grade.SAME),
        (Role.INDIRECT, "3.0", Grade.NEAR),
    ],
)
def test_grade_follows_from_the_role_and_the_version(role, version, grade) -> None:
    software = Software((Package("gauge", "2.2.7", role, "gauge"),), "", (), "")
    fit = compare(software, "python", {"gauge": version} if version else {}, ())
    assert (fit.grade, bool(fit.differences), bool(fit.pins)) == (grade, grade > 0, grade >= Grade.OTHER)


def test_module_of_another_distribution_is_not_missing() -> None:
    software = Software((Package("opencv_python", "4.1", Role.NEEDED, "cv2"),), "", (), "")
    assert compare(software, "python", {"opencv_python_headless": "4.1"}, {"cv2"}).grade is Grade.NEAR


class Owner:
    def __init__(self, *members) -> None:
        self.members = members or [replace(member(each), name=each) for each in (ANN, BOB)]
        self.dispatcher = Dispatcher(DispatchSettings(), ME)
        self.dispatcher.set_members(self.members)
        self.fits = Fits(RUN, self.dispatcher)
        assert self.sends(ANN) == Grade.OTHER

    def sends(self, node) -> int:
        return self.fits.refused_grade(TASK, PROFILE, node)

    def hears(self, node, fit, now=0.0) -> None:
        self.fits.answered(node, FitAnswer(0, RUN, profile_key(PROFILE), fit), now)

    def takers(self, code="code") -> list:
        return [*self.dispatcher.match(TASK._replace(packages=self.fits.packages(PROFILE, code))).nodes]


def test_nothing_is_asked_while_all_fit_or_nearly() -> None:
    owner = Owner()
    owner.hears(ANN, Fit(Grade.NEAR, "gauge 2.2.1 instead of 2.2.0"))
    assert (owner.fits.packages(PROFILE, "code"), owner.fits.flush(100.0)) == (None, [])
    assert owner.fits.notes == ["node ann has gauge 2.2.1 instead of 2.2.0; the work runs there all the same"]


def test_mended_node_gets_jobs_again() -> None:
    owner = Owner()
    owner.hears(ANN, LACKING)
    assert [(each.to, each.message) for each in owner.fits.flush(0.0)] == [
        (each, AskFit(0, RUN, PROFILE)) for each in (ANN, BOB)
    ]
    assert (owner.takers(), owner.fits.flush(29.0), len(owner.fits.flush(30.0))) == ([BOB], [], 2)
    owner.hears(ANN, Fit())
    assert owner.takers() == [ANN, BOB]


def test_user_is_told_before_work_goes_to_a_node_that_was_avoided() -> None:
    owner = Owner()
    owner.hears(ANN, OTHER)
    owner.hears(BOB, Fit())
    assert (owner.takers(), len(owner.fits.notes)) == ([BOB], 1)
    owner.dispatcher.set_members(owner.members[:1])
    assert (owner.takers(), owner.sends(ANN), owner.sends(ANN)) == ([ANN], Grade.LACKING, Grade.LACKING)
    assert ["no node fits better" in note for note in owner.fits.notes] == [False, True]


@pytest.mark.parametrize("misfit", [OTHER, LACKING])
def test_work_waits_a_minute_for_a_better_node_that_has_had_some(misfit) -> None:
    owner = Owner()
    ann, bob = owner.members
    owner.sends(BOB)
    owner.hears(ANN, misfit)
    owner.dispatcher.set_members([ann, replace(bob, is_draining=True)])
    owner.fits.flush(0.0)
    owner.fits.flush(100.0)
    assert owner.takers() == []
    owner.dispatcher.set_members([ann])
    owner.fits.flush(200.0)
    assert (owner.takers(), owner.fits.notes[-1].startswith("node bob leaves")) == ([], True)
    owner.dispatcher.set_members([ann, member(ME)])
    assert owner.takers() == [ME]
    owner.dispatcher.set_members([ann])
    owner.fits.flush(259.0)
    assert (owner.takers(), owner.fits.deadline()) == ([], 260.0)
    owner.fits.flush(260.0)
    assert owner.takers() == [ANN]


def test_a_drain_that_never_ends_does_not_hold_work_for_good() -> None:
    owner = Owner()
    owner.sends(BOB)
    owner.hears(ANN, OTHER)
    owner.dispatcher.set_members([owner.members[0], replace(owner.members[1], is_draining=True)])
    for now, takers in ((0.0, []), (899.0, []), (900.0, [ANN])):
        owner.fits.flush(now)
        assert owner.takers() == takers


def test_code_waits_for_the_only_node_that_has_loaded_it() -> None:
    owner = Owner()
    owner.sends(BOB)
    owner.dispatcher.set_members(owner.members[:1])
    assert not owner.fits.hand_back(ANN, TASK, "other", "ImportError: x", b"another profile")
    assert owner.fits.hand_back(ANN, TASK, "code", "ImportError: x", PROFILE)
    assert (owner.takers(), owner.fits.flush(0.0), owner.fits.flush(60.0), owner.takers()) == ([], [], [], [ANN])
    assert not owner.fits.hand_back(ANN, TASK, "code", "ImportError: x", PROFILE)


def test_run_that_fits_nowhere_keeps_to_one_kind_of_node() -> None:
    owner = Owner(*(replace(member(each), name=each) for each in (ANN, BOB, ME)))
    for node, version in ((ANN, "3.1"), (BOB, "1.0"), (ME, "3.1")):
        owner.hears(node, Fit(Grade.OTHER, f"gauge {version}", versions=version))
    assert (owner.takers(), owner.sends(ANN)) == ([ANN, ME], Grade.LACKING)
    assert ["runs elsewhere" in note for note in owner.fits.notes] == [False, True]
    owner.hears(ME, Fit(Grade.OTHER, "gauge 1.0", versions="1.0"))
    assert owner.takers() == [ANN]


def test_code_that_no_node_loads_fails_and_keeps_no_other_code_away() -> None:
    owner = Owner()
    assert owner.fits.hand_back(ANN, TASK, "code", "ImportError: x\nTraceback")
    assert (owner.takers(), owner.takers("other")) == ([BOB], [ANN, BOB])
    assert not owner.fits.hand_back(BOB, TASK, "code", "ImportError: x")


def test_people_and_pools_see_the_plain_queue() -> None:
    owner = Owner()
    owner.hears(ANN, OTHER)
    constraints = TASK._replace(packages=owner.fits.packages(PROFILE, "code"))
    owner.dispatcher.push_tasks(RUN, [1], constraints, 0)
    owner.dispatcher.push_tasks(RUN, [2], constraints._replace(needs=Needs(cpus=2)), 0)
    assert owner.dispatcher.waiting == {"task": 2}
    assert {line[0] for line in owner.dispatcher.demand_lines} == {"task"}
