"""Commands with values

In a command, $text stands for a value, which is always passed as one argument, whatever it contains.
count_task runs two commands and keeps their output. If the first one failed, the second would not run.
print_task uses the number in its own command. Write two dollar signs for a dollar sign in the shell.

    meshflow run shell --arg text="it's safe; even this"

    count_task -> print_task
"""

from meshflow import ShellTask
from meshflow.models import Dag, Option, Parameters

parameters = Parameters([Option("text", default="it's $5 & more", help="of which the words are counted")])

count_task = ShellTask("count_task", ["test -n $text", "printf %s $text | wc -w"], arg="word_count")

# The first command runs in a shell. The second one is a program with its arguments, without a shell.
print_task = ShellTask("print_task", ['echo "Counted by $$(uname)"', ["echo", "$text: $word_count words"]])

d = Dag("main_dag")
d.define({count_task: print_task})
