"""Commands in containers

limit_task chooses a number. count_task runs two commands with this number, each in a new container
of the same image. Both commands start in the same folder, so the second one finds the file that the
first one has written. print_task prints the result.

    limit_task -> count_task -> print_task

The node that runs count_task needs podman, docker or apptainer. Without one of them the task fails
with a message.
"""

from meshflow import ContainerTask
from meshflow.models import Dag
from meshflow.tasks import PythonTask

count_task = ContainerTask(
    "count_task",
    "docker.io/library/busybox",
    ["seq 1 $limit > numbers", "wc -l < numbers"],
    arg="count",
    memory="64m",
    network=False,
)


def put_limit(data, store, signal, context):
    data["limit"] = 12


limit_task = PythonTask("limit_task", put_limit)
print_task = PythonTask("print_task", lambda data, *_: print(f"There are {data['count']} lines"))

d = Dag("main_dag")
d.define({limit_task: count_task, count_task: print_task})
