"""A store that stands in for a whole mesh, for tests that bring their own nodes or need none."""

from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.offline import refuse_dial


class StoreMesh(Mesh):
    def __init__(self, store):
        super().__init__(refuse_dial, list, timeout_s=0.0)
        self._direct_store = store

    def connect(self):
        pass

    def close(self):
        self._direct_store.close()

    def perform(self, requests):
        return self._direct_store.perform(requests)

    def hint(self, message):
        pass

    def _request_status(self):
        pass

    def next_push(self, timeout_s):
        self.sleep(timeout_s)

    def nodes(self):
        return []
