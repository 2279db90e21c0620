"""Runs one hand-written program on a `MemoryMesh`."""

from pathlib import Path
from textwrap import dedent

from meshflow.core.run.notes import sentences
from tests.restarts.programs import FOOTER, HEADER, LEAVES, Ledger, open_tasks


class Story:
    """One run of a program with the tasks of `programs.py`, and its retries."""

    def __init__(self, mesh, client, folder):
        self.ledger = Ledger(folder)
        self.mesh = mesh
        self._client = client
        mesh.start("workflow", "dag")
        self.worker = mesh.start("task")

    def start(self, source, footer=FOOTER):
        imports = "import shutil, time\nfrom pathlib import Path\n"
        Path("flow.py").write_text(imports + HEADER + LEAVES + dedent(source) + footer)
        self.run = self._client.submit("flow.py", {"folder": str(self.ledger.folder)})

    def reach(self, task):
        self.mesh.work_until(lambda: task in open_tasks(self.run) or self.mesh.has_ended(self.run))

    def restart_at(self, task):
        self.reach(task)
        self.mesh.kill(self.worker)
        self.worker = self.mesh.start("task")

    def finish(self, **values):
        for name, value in values.items():
            self.run.send(name, value)
        self.mesh.work_until(lambda: self.mesh.has_ended(self.run))
        return self.run.state

    def retry(self, old="", new="", **options):
        Path("flow.py").write_text(Path("flow.py").read_text().replace(old, new))
        self.run = self.run.retry(**options)
        return self.finish()

    @property
    def effects(self):
        return " ".join(self.ledger.effects())

    @property
    def warnings(self):
        return "\n".join(sentences(self.run.view().outcome.notes))
