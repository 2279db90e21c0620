"""Ordinary functions as tasks

A task can call any function. Its arguments are found by the names of its parameters, and its result
gets a name for later tasks. square_task creates a list of numbers, mean_task passes it to a function
of the standard library, and print_task prints the result.

    meshflow run functions --arg count=5

    square_task -> mean_task -> print_task
"""

from meshflow import FunctionTask
from meshflow.models import Dag, Option, Parameters

parameters = Parameters([Option("count", default=3, help="how many numbers to take the mean of", type=int)])


# The count is a parameter of the workflow.
def squares(count):
    return [number * number for number in range(1, count + 1)]


def report(mean, count):
    print(f"The mean of the first {count} squares is {mean:g}")


square_task = FunctionTask("square_task", squares, arg="numbers")

# The parameter of the function is "data"; its value has the name "numbers".
mean_task = FunctionTask("mean_task", "statistics.mean", varnames={"data": "numbers"}, arg="mean")

print_task = FunctionTask("print_task", report)

d = Dag("main_dag")
d.define({square_task: mean_task, mean_task: print_task})
