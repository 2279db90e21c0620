"""Flowserv's serial templates as workflows.

    greet = from_flowserv("greet.yaml")
    with meshflow.Client() as client:
        client.submit(greet, {"greeting": "Hello"}).wait()

In a workflow file, the first line is enough for `meshflow submit`. Flowserv's workers are called executors here, see
`meshflow.executors`.
"""

from copy import deepcopy

from meshflow.config.document import Source, errors_in_file, path_of, read_document
from meshflow.executors.pool import ExecutorPool
from meshflow.flowserv.fields import BadTemplate
from meshflow.flowserv.template import TemplateWorkflow

__all__ = ["BadTemplate", "TemplateWorkflow", "from_flowserv"]


def from_flowserv(
    source: Source, *, executors: ExecutorPool | Source | None = None, name: str | None = None
) -> TemplateWorkflow:
    """The workflow that a template describes.

    Args:
        source: The path of the template, its text, or a mapping with the same content.
        executors: A pool, or a value that `ExecutorPool.from_yaml` accepts. It assigns steps to executors by their
            names, and has the volume of their files. A container step on an executor of the type `subprocess` runs on
            the node itself.
        name: The name of the workflow; None: the name of the file, or `template`.

    Raises:
        BadTemplate: the template cannot be run as it is; the message names the part and the reason.
        UsageError: the source is not a YAML mapping, or a step or an executor is wrong.
        OSError: a file cannot be read.
    """
    document = deepcopy(read_document(source, spelled=("parameters",)))  # The owner of a mapping may change it later.
    pool = ExecutorPool.from_yaml(executors or {}) if not isinstance(executors, ExecutorPool) else executors
    path = path_of(source)
    with errors_in_file(path, is_yaml=True):
        return TemplateWorkflow(document, name or (path.stem if path else "template"), pool)
