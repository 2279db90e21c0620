"""Which placeholders of a watch become arguments of its workflow."""

from collections.abc import Sequence
from difflib import get_close_matches

from meshflow.models.workflow import Workflow

_MISSPELLING = 0.75
"""A placeholder that is so similar to a parameter is probably meant to be that one."""


def as_arguments(workflow: Workflow, placeholders: Sequence[str]) -> Sequence[str]:
    """All placeholders, so that `pack` refuses an unknown one. There are none if no parameter resembles any of them:
    such a workflow finds its files itself."""
    if workflow.dags and not workflow.parameters:  # Such dags may read any argument.
        return placeholders
    parameters = [option.name.lower() for option in workflow.parameters]
    is_meant = any(get_close_matches(name.lower(), parameters, 1, _MISSPELLING) for name in placeholders)
    return placeholders if is_meant else ()
