"""What a task that is debugged gets in place of its run. It reads the real data store, and does not change it."""

from typing import Any, ClassVar

from meshflow.client.debugging.recorded_task import Caller, RecordedTask, Tell
from meshflow.core.retry.retry import is_left_out
from meshflow.models import signal
from meshflow.protocol.requests import Answer, CreateDocument, ExtendField, GetField, Refused, Request, SetFields
from meshflow.store.memory import MemoryStore


class LocalDocument:
    """The document of a run. A top-level field is copied into this process when it is first written."""

    def __init__(self, task: RecordedTask, caller: Caller) -> None:
        self._run, self._arguments, self._caller = task.run, task.run_arguments, caller
        self._local = MemoryStore()
        self._local.perform([CreateDocument(task.run, {"meta": {}, "data": {}})])
        self._copied: set[tuple[str, str]] = set()
        self._is_gone = isinstance(caller.ask(GetField(task.run, "meta", "name")), Refused)

    def perform(self, request: Request) -> Answer:
        """As the store would."""
        match request:
            case GetField(section=section, key=key):
                if not self._is_gone and (section, key.partition(".")[0]) not in self._copied:
                    return self._caller.ask(request)
                self._copy(section, key)
            case ExtendField(section=section, key=key):
                self._copy(section, key)
            case SetFields(section=section, items=items):
                for key in items:
                    self._copy(section, key)
        return self._local.perform([request])[0]

    def _copy(self, section: str, key: str) -> None:
        run, top = self._run, key.partition(".")[0]
        if (section, top) in self._copied:
            return
        self._copied.add((section, top))
        arguments = self._arguments if self._is_gone and section == "data" else {}
        match self._caller.ask(GetField(run, section, top)):
            case (True, value):
                self._local.perform([SetFields(run, section, {top: value})])
            case _ if top in arguments and not is_left_out(arguments[top]):
                self._local.perform([SetFields(run, section, {top: arguments[top]})])
            case Refused():
                self._caller.tell(f"the data store of the run is gone, and with it any {top!r}; --keep-data keeps it")


class LocalSignals:
    """Answers as a run would that goes on and has no other dag runs."""

    _ANSWERS: ClassVar[dict[str, Any]] = {
        "is_stopped": False,
        "is_aborted": False,
        "is_completed": True,
        "dag_name": "not-started",
    }

    def __init__(self, tell: Tell) -> None:
        self._tell = tell

    def send(self, request: signal.Request) -> signal.Response:
        """Tell the user of a request that would have an effect."""
        if not request.action.startswith("is_"):
            self._tell(f"signal.{request.action} does nothing while a task is debugged")
        return signal.Response(True, request.uid, payload=self._ANSWERS)
