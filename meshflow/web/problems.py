"""The errors of the API, as documents and with their HTTP status."""

from meshflow.client.documents import Document, error_document
from meshflow.client.exit_codes import ExitCode, exit_code_for_error
from meshflow.errors import MeshflowError, StoreError, WaitClosed

_STATUSES = {
    ExitCode.NOT_FOUND: 404,
    ExitCode.NO_MESH: 503,
    ExitCode.DENIED: 403,
    ExitCode.USAGE: 400,
    ExitCode.INVALID: 422,
}


def describe_error(problem: BaseException) -> tuple[Document, int]:
    """The document and the status for an error. 409: the run is not as the request needs it; it has failed, say."""
    if not isinstance(problem, MeshflowError):
        return error_document("failure", 1, f"the request has failed with {type(problem).__name__}: {problem}"), 500
    code = exit_code_for_error(problem)
    if isinstance(problem, WaitClosed):
        return error_document("wait_closed", int(code), str(problem), None), 409
    status = _STATUSES.get(code, 503 if isinstance(problem, StoreError) else 409)
    return error_document(code.name.lower(), int(code), str(problem), problem.hint or None), status
