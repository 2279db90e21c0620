"""The code of a run for its page and its report."""

from typing import TYPE_CHECKING

from meshflow.client.documents import Document, document, listing
from meshflow.passwords import hide_in_code
from meshflow.session.runs.provenance import provenance

if TYPE_CHECKING:
    from meshflow.client.client import Client
    from meshflow.views.run import RunView

_MAX_BYTES = 256 * 1024


def sources(client: "Client", view: "RunView") -> Document:
    """The files that the run has used, without passwords, and the versions of Python and of packages."""
    found = provenance(client, view)
    items = []
    for name, text in found.files.items():
        size = len(text.encode(errors="replace"))
        items.append(document("source", name, size_bytes=size, text=hide_in_code(text) if size <= _MAX_BYTES else None))
    return listing("sources", items, versions=found.versions)
