"""What the tests of pipelines share: a folder with a sheet of lanes, and a record of the commands that have run."""

from collections import Counter
from pathlib import Path

from meshflow import dry_run, workflow
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State
from meshflow.volumes import Volume
from tests.patience import PATIENCE_S

SHEET = """patient,kind,sample,lane
p,tumour,T1,1
p,tumour,T1,2
p,normal,N1,1
q,tumour,T2,1
q,normal,N2,1
"""


class Project:
    def __init__(self, client, folder: Path) -> None:
        self.client, self.folder = client, folder
        self.write("samples.csv", SHEET)
        for line in SHEET.splitlines()[1:]:
            _, _, sample, lane = line.split(",")
            self.write(f"raw/{sample}.{lane}", f"{sample}{lane} ")

    def write(self, name, text):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def read(self, name):
        return (self.folder / name).read_text()

    def files(self, folder):
        return sorted(each.name for each in (self.folder / folder).glob("*"))

    def flow(self, function):
        return workflow(volume=Volume("lab", str(self.folder)), cache=True)(function)

    def submit(self, function, arguments=None, **options):
        return self.client.submit(self.flow(function), arguments, **options)

    def run(self, function, arguments=None, state=State.COMPLETED, **options):
        """The number of tasks of each step that have really run."""
        self.last = self.submit(function, arguments, **options)
        assert self.last.wait(PATIENCE_S) is state, self.last.reason
        return ran(self.last)

    def plan(self, function, arguments=None, **options):
        """`{prospect: the number of tasks of each step}`, without the kept ones."""
        found = {}
        for each in dry_run(self.flow(function), arguments, **options).tasks:
            if each.prospect != "kept":
                found.setdefault(str(each.prospect), Counter())[each.step] += 1
        return found


def ran(run):
    (dag,) = run.view().dags.values()
    tasks = [each for at, each in enumerate(dag.tasks) if not dag.is_mapped(at) and not dag.spec_of(at).is_builtin]
    done = [each for each in tasks if each.state is State.COMPLETED and not each.is_reused]
    return Counter(each.name.partition("[")[0] for each in done if each.outcome.cause is not Cause.CACHED)
