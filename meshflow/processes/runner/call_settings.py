"""Gives the tasks of a call what a submission gives to its own tasks: volumes, scripts, environments and a pool."""

import inspect
import os
from collections.abc import Mapping
from types import FunctionType

from meshflow.core.dispatch.constraints import parse_queue_option
from meshflow.errors import UsageError
from meshflow.fingerprints.digest import Describer
from meshflow.fingerprints.fingerprint import Fingerprints
from meshflow.fingerprints.module_state import SubmittedDescriber, variables_sent
from meshflow.models import task_notes
from meshflow.models.option_table import NODE
from meshflow.models.task import BaseTask
from meshflow.packing.bundles import Bundle
from meshflow.packing.call_context import call_context_of
from meshflow.packing.environments import Environments, Setting
from meshflow.protocol.graph import DagSpec, TaskSpec
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.pools import own_queue
from meshflow.protocol.profile import profile_of
from meshflow.protocol.structs import replace
from meshflow.tasks.call_wiring import WiredCall
from meshflow.tasks.step import Step


class CallSettings:
    """For the calls of `caller`, which is the task of `job` and comes from `bundle`."""

    def __init__(self, caller: BaseTask, job: SingleJob, bundle: Bundle) -> None:
        context = call_context_of(bundle.call_context)
        self.project = os.fsdecode(context.project) or bundle.script_folder
        self.profile = profile_of(job.profile)
        self._bundle, self._pool = bundle, parse_queue_option(job.queue)[1]
        self._digests = {os.fsdecode(name): digest for name, digest in context.digests.items()}
        self._module_state = context.module_state
        self._environments = Environments(
            context.environment, {(name, runs): each for name, runs, each in context.locks}
        )
        self._own_name = self._environments._kind_of(caller)[0]
        self._own = Setting(self.profile.environment, self.profile.runs_functions)

    def describer(self, call: WiredCall) -> SubmittedDescriber:
        """A new one for each call, because the caller may have changed the values that are sent with the code."""
        functions = [each for task in call.tasks for each in vars(task).values() if type(each) is FunctionType]
        unwrapped = [each for each in map(inspect.unwrap, functions) if type(each) is FunctionType]
        sent = {key for function in (*functions, *unwrapped) for key in variables_sent(function)}
        return SubmittedDescriber(self._module_state, sent)

    def cache_fingerprints(self) -> Fingerprints:
        """Those for the cache. They have the current state of the modules, because a miss does no harm."""
        return self.fingerprints(Describer())

    def fingerprints(self, describer: Describer) -> Fingerprints:
        """Those of called tasks."""
        return Fingerprints.for_calls(self._digests, lambda task: self.setting_of(task).digest, describer)

    def complete_steps(self, call: WiredCall) -> None:
        """Give the steps of a call the default volume and their scripts, and check their order."""
        if not (steps := [task for task in call.tasks if isinstance(task, Step)]):
            return
        from meshflow.tasks.default_volume import set_default_volume  # Most calls have no steps.
        from meshflow.tasks.script_selection import select_stored_scripts

        set_default_volume(steps, {}, self.project)
        steps[0].check_order(call.dag.result_task, [call.dag], {})
        select_stored_scripts(call.tasks, steps, self.project, self._bundle.roots)

    def setting_of(self, task: BaseTask) -> Setting:
        """Raises:
        UsageError: the submission has not locked the environment of the task.
        """
        name, role = self._environments._kind_of(task)
        if name == self._own_name or (role == "builtin" and not name):
            return Setting(is_command=True) if role == "command" and not name else self._own
        if name in ("", NODE):
            return Setting(is_anywhere=True)
        for runs_functions in (True,) if role == "function" else (False, True):
            if (lock := self._environments.locks.get((name, runs_functions))) is not None:
                return Setting(lock, runs_functions)
        raise UsageError(
            f"task {task.name!r} has the environment {name!r}, which was not known at the submission; define the task "
            "with this option at the top of the script, or of a module that the script imports"
        )

    def apply(self, spec: DagSpec, call: WiredCall, payloads: Mapping[str, str], *, has_data: bool) -> DagSpec:
        """The dag of a call as it is logged. `payloads` has the digest for each task."""
        others: dict[Setting, dict[str, None]] = {}
        for task in call.tasks:
            if (setting := self.setting_of(task)) != self._own:
                others.setdefault(setting, {})[payloads[task.name]] = None
        plain = replace(self.profile, environment=None, runs_functions=False)
        profiles = tuple([(setting.applied(plain).encoded(), (*codes,)) for setting, codes in others.items()])
        kept = {task.name for task in call.tasks if task.job_options.persist}
        tasks = tuple(
            [
                self._placed(task, is_result=task.name == spec.result, is_kept=task.name in kept, has_data=has_data)
                for task in spec.tasks
            ]
        )
        return replace(spec, tasks=tasks, other_profiles=profiles, ingredients=None, former_fingerprints=None)

    def _placed(self, task: TaskSpec, *, is_result: bool, is_kept: bool, has_data: bool) -> TaskSpec:
        """A result that the caller has seen must never be computed again, so it is stored until the run completes.
        So are the other results of a called workflow, except those of its maps, which pass from row to row."""
        is_stored = is_result or (task.splits is None and not task.is_builtin)
        inherits_pool = self._pool and not parse_queue_option(task.queue)[1]
        queue = own_queue(task.queue, self._pool) if inherits_pool else task.queue
        return task._replace(
            queue=queue,
            persist=task.persist or is_stored,
            is_stored_for_caller=is_stored and not is_kept,
            has_large_arguments=has_data,
        )


def note_unsent_change(name: str) -> None:
    """The caller has changed this variable or setting, and its called tasks do not get the change."""
    task_notes.add(Note(Topic.UNSENT_SETTING, name))
