"""Deciding by a number

decision_task draws a random number between 0 and 1. If it is below one half, small_number_task runs,
otherwise large_number_task. The other task is skipped. Run this workflow a few times.

                    /-> small_number_task
    decision_task --|
                    \\-> large_number_task
"""

import random

from meshflow import Action
from meshflow.models import Dag
from meshflow.tasks import PythonTask


def decide(data, store, signal, context):
    data["number"] = random.random()
    return Action(data, limit=[small_number_task if data["number"] < 0.5 else large_number_task])


def print_small_number(data, store, signal, context):
    print(f"Small number: {data['number']}")


def print_large_number(data, store, signal, context):
    print(f"Large number: {data['number']}")


decision_task = PythonTask(name="decision_task", callback=decide)
small_number_task = PythonTask(name="small_number_task", callback=print_small_number)
large_number_task = PythonTask(name="large_number_task", callback=print_large_number)

d = Dag("main_dag")
d.define({decision_task: [small_number_task, large_number_task]})
