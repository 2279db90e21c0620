"""A task that calls tasks in a loop, waits for an approval after each call, and then lets a wait time out."""

from meshflow.errors import NoValueSent
from meshflow.models import DataStoreDocument, TaskContext
from meshflow.models.workflow_function import workflow
from meshflow.tasks.function_task import task
from meshflow.tasks.wait_task import wait_for
from meshflow.testing.chaos.plans import APPROVAL, APPROVAL_COUNT
from meshflow.testing.chaos.steps import answer, noting

_TIMEOUT_S = 0.3


@task
def triple(value: int, *, context: TaskContext) -> int:
    """The work of one round."""
    with noting(context, is_short=True):
        return 3 * value


@task
def loop(value: int, *, context: TaskContext, store: DataStoreDocument) -> None:
    """The answer has the number of different approvals, so that it shows a value that was delivered twice."""
    with noting(context, is_short=True):
        tokens = set()
        for _ in range(APPROVAL_COUNT):
            value = triple(value).result()
            approval = wait_for(APPROVAL).result()
            value += approval["amount"]
            tokens.add(approval["token"])
        try:
            wait_for("veto", timeout=_TIMEOUT_S).result()
        except NoValueSent:
            answer(store, f"{value} after {len(tokens)} approvals")


@workflow
def main(seed: int, mark: int) -> None:
    """`approver.py` sends the values."""
    loop(seed)
