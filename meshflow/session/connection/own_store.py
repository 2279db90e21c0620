"""Which store this host can open without a node."""

from collections.abc import Mapping

from meshflow.config.config import Config, store_url
from meshflow.network.folder import state_path
from meshflow.store.host_file import is_store_of_mesh
from meshflow.store.location import EMBEDDED_FILE, is_automatic, read_location


def own_store_url(config: Config, environ: Mapping[str, str]) -> str | None:
    """The URL of the store that a node started here would use; empty: the embedded one, which may not exist yet. None:
    the store belongs to another host, or is replicated."""
    settings = config.settings
    url = store_url(settings.store).strip()
    if settings.mesh.connect or (settings.mesh.join and not url):
        return None
    state = state_path(settings.mesh.name, environ)
    if is_automatic(url) and (location := read_location(state)).generation and not location.is_here:
        return None
    if not url and not is_store_of_mesh(state / EMBEDDED_FILE):
        from meshflow.network.remote_host import is_added

        if is_added(state):
            return None
    return url
