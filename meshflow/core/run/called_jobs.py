"""Translates between the names of a dag run and the local names of a call, in jobs and in their reports."""

from meshflow.core.run.holders import may_have_instrument
from meshflow.core.run.task_calls import TaskCalls, translate
from meshflow.core.run.task_graph import TaskGraph
from meshflow.ids import dag_run_name
from meshflow.protocol.earlier_calls import CALLS, offer_key
from meshflow.protocol.graph import OF_LISTS
from meshflow.protocol.job_adapter import write_loans
from meshflow.protocol.jobs import CalledAs, InstanceJob, SingleJob
from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace


def called_job(job: SingleJob, graph: TaskGraph) -> SingleJob:
    """The job for a called task, with local names. `--only` does not apply: the caller needs all that it calls."""
    task = job.attempt.task
    local_names, path = graph.calls.of_task[task].local_names, graph.path_of(task)
    code = graph.tasks.shapes[task].fingerprint.partition(OF_LISTS)[0]
    call = graph.calls.of_task[task]
    if call.lent and may_have_instrument(graph.calls, call.caller):
        code += write_loans(call.lent)  # The state of an instrument does not outlast its run.
    offer = offer_key(dag_run_name(job.attempt.run), path) if CALLS in graph.spec.reusing else ""
    if offer and not graph.tasks.shapes[task].at_most_once and graph.calls.must_clean_up_again(task):
        code = ""
    lacks_setup = bool(offer) and _does_work(graph, task) and graph.calls.lacks_setup(task)
    called = CalledAs(translate(job.name, local_names), path, code, offer, graph.calls.depth_of(task), lacks_setup)
    inputs = [
        replace(each, task=translate(each.task, local_names), slot=each.slot and translate(each.slot, local_names))
        for each in job.inputs
    ]
    if isinstance(job, InstanceJob):
        job = replace(job, mapped=local_names[job.mapped])
    return replace(job, inputs=tuple(inputs), directives=replace(job.directives, only=()), called=called)


def _does_work(graph: TaskGraph, task: int) -> bool:
    """False for a task that only splits a map, passes values on, or cleans up."""
    spec = graph.tasks.shapes[task]
    is_split = spec.splits is not None and task in graph.calls.specs
    return not (is_split or spec.is_builtin or spec.always)


def resolve_report(report: Finished, calls: TaskCalls) -> Finished:
    """A report with the names of the run, and with the result of the call whose handle the task has returned."""
    task = report.attempt.task
    if (report.limit or report.links) and task in calls.of_task:
        names = {local: name for name, local in calls.of_task[task].local_names.items()}
        limit = report.limit and tuple([translate(name, names) for name in report.limit])
        links = report.links and {translate(name, names): rows for name, rows in report.links.items()}
        report = replace(report, limit=limit, links=links)
    if report.facts is None or report.facts.cause is not Cause.FORWARDED:
        return report
    call = calls.callers[task].by_key.get(report.facts.task) if task in calls.callers else None
    if call is None or call.result not in calls.values:
        unknown = Outcome(Cause.VALUE_UNAVAILABLE, "it has returned the handle of an unknown call")
        return with_outcome(replace(report, state=State.FAILED), unknown)
    outcome = replace(read_outcome(report), cause=Cause.NONE, task="")
    return with_outcome(replace(report, value=calls.values[call.result]), outcome)
