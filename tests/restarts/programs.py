"""Generates programs whose calls append to a ledger, and runs them as plain Python for reference.

A program asks its operator for help through the ledger: with `please ACTION`, it gets an answer, a stop or a timeout.
"""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from textwrap import indent
from types import SimpleNamespace
from typing import NamedTuple

LEAVES = """
import asyncio, contextlib, os

class Declined(Exception):
    pass

def write(folder, context, effect):
    with open(f"{folder}/ledger", "a") as file:
        file.write(f"{context.task_name}: {effect}\\n")

@task
def act(folder, effect, *, context):
    write(folder, context, effect)
    return len(effect)

@task
def decline(folder, *, context):
    write(folder, context, "declined")
    raise Declined

@task
def glitch_once(folder, *, context):
    write(folder, context, "glitch")
    with open(f"{folder}/ledger") as file:
        if len({line for line in file if "glitch" in line}) % 2:
            raise Declined

@task
def charge(folder, *, context):
    with open(f"{folder}/price") as file:
        write(folder, context, f"charge {file.read()}")

@task
def set_price(folder, price, *, context):
    write(folder, context, f"price {price}")
    with open(f"{folder}/price", "w") as file:
        file.write(str(price))

@task
def fulfil(folder):
    try:
        glitch_once(folder).result()
    except Declined:
        act(folder, "refund").result()
        raise

@contextlib.contextmanager
def locked(folder):
    act(folder, "lock").result()
    try:
        yield
    finally:
        act(folder, "unlock").result()
"""

HEADER = "from meshflow import sleep, task, wait_for, workflow\n"
FOOTER = "\n@workflow\ndef main(folder: str):\n    return root(folder, 0)\n"

# `<call>` is the value of a call. BLOCK stands for further statements, and # for a number of their own.
SIMPLE = (
    'x += <act(folder, f"step# {x}")>',
    '<act(folder, "same")>',
    "<decline(folder)>",
    "<charge(folder)>\n<set_price(folder, x + #)>",
    'x += sum(<act.options(concurrency=1).map([folder] * 2, effect="row#")>)',
    'answer = wait_for("ok")\n<act(folder, "please answer")>\nx += <answer>',
    'try:\n    <wait_for("nobody", timeout=0.05)>\nexcept TimeoutError:\n    <act(folder, "expired#")>',
    "<sleep(0.05)>",
)
ASYNC = (
    'try:\n    await asyncio.wait_for(wait_for("late"), 0.02)\n    <act(folder, "ship#")>\n'
    'except TimeoutError:\n    <act(folder, "refund#")>\n    <act(folder, "please answer late")>\n'
    '    <wait_for("late")>',
    'answer = asyncio.ensure_future(wait_for("ok"))\nif (await asyncio.wait([answer], timeout=0.02))[1]:\n'
    '    <act(folder, "please answer")>\nx += await answer',
)
NESTED = (
    "for _ in range(2):\n    BLOCK",
    "if x % 2:\n    BLOCK\nelse:\n    BLOCK",
    '<act(folder, "open#")>\ntry:\n    BLOCK\nfinally:\n    <act(folder, "park#")>\n    <act(folder, "close#")>',
    'try:\n    BLOCK\nexcept Declined:\n    x = <act(folder, "fallback#")>',
    'try:\n    BLOCK\nexcept Declined:\n    <act(folder, "release#")>\n    raise',
    "with locked(folder):\n    BLOCK",
)


def hanging(request):
    return (
        f'<act(folder, "open#")>\ntry:\n    <act(folder, "please {request}")>\n    <wait_for("never")>\n'
        'finally:\n    <act(folder, "park#")>\n    <act(folder, "close#")>'
    )


class Callee(NamedTuple):
    """A further task that calls tasks."""

    use: str
    options: str
    body: str


RETRIED = '<act(folder, "open#")>\ntry:\n    <glitch_once(folder)>\n    BLOCK\n'
CALLEES = (
    Callee("x = <f#(folder, x)>", "concurrency=1", "BLOCK"),
    Callee("x = <f#(folder, x)>", "retries=1", RETRIED + 'finally:\n    <act(folder, "close#")>'),
    Callee("x = <f#(folder, x)>", "retries=1", RETRIED + 'except Declined:\n    <act(folder, "undo#")>\n    raise'),
    Callee("x = <f#(folder, x)>", "retries=1", '<act(folder, "pay#")>\n<fulfil(folder)>\nBLOCK'),
    Callee('call = f#(folder, x)\n<wait_for("ok")>\ncall.cancel()', "", hanging("answer")),
)
TIMED_OUT = Callee(
    'try:\n    <f#(folder, x)>\nexcept TimeoutError:\n    <act(folder, "gave up#")>', "timeout=1e6", hanging("time out")
)


class Generator:
    def __init__(self, seed, callees):
        self.draw = random.Random(seed)
        self.functions = []
        self._callees = callees
        self._count = 0

    def function(self, name, options, body, level):
        is_async = self.draw.random() < 0.4
        text = self._expand(body, level, is_async)
        start, end = ("(await ", ")") if is_async else ("", ".result()")
        text = indent(text.replace("<", start).replace(">", end) + "\nreturn x", "    ")
        self.functions.append(f"@task({options})\n{'async ' * is_async}def {name}(folder, x):\n{text}\n")

    def _expand(self, template, level, is_async):
        lines = []
        for line in template.split("\n"):
            if line.strip() == "BLOCK":
                block = [self._statement(level, is_async) for _ in range(self.draw.randint(1, 2))]
                lines.append(indent("\n".join(block), line.removesuffix("BLOCK")))
            else:
                lines.append(line)
        return "\n".join(lines)

    def _statement(self, level, is_async):
        self._count += 1
        number = str(self._count)
        if self.draw.random() > 0.8 - 0.3 * level:
            return self.draw.choice(SIMPLE + ASYNC * 2 * is_async).replace("#", number)
        if self.draw.random() < 0.6:
            return self._expand(self.draw.choice(NESTED).replace("#", number), level + 1, is_async)
        callee = self.draw.choice(self._callees)
        self.function(f"f{number}", callee.options, callee.body.replace("#", number), level + 1)
        return callee.use.replace("#", number)


def program(seed, *, with_timeouts=True, root_options=""):
    """Without its imports and its workflow. Only a mesh in memory can let a caller's timeout pass on request."""
    generator = Generator(seed, CALLEES + (TIMED_OUT,) * with_timeouts)
    ending = generator.draw.choice(['<act(folder, "done")>'] * 4 + [hanging("stop"), hanging("cancel")])
    generator.function("root", root_options, "BLOCK\n" + ending.replace("#", ""), 0)
    return "\n".join([LEAVES, *generator.functions])


class Ledger:
    def __init__(self, folder):
        self.folder = Path(folder)
        self.folder.mkdir(exist_ok=True)
        (self.folder / "price").write_text("1")
        (self.folder / "ledger").write_text("")
        self._served = 0

    def lines(self):
        """Pairs of a task's name in its run, and its effect."""
        return [tuple(line.split(": ")) for line in (self.folder / "ledger").read_text().splitlines()]

    def effects(self, interrupted=()):
        """The tasks that were `interrupted` may have run again."""
        lines = self.lines()
        for line in dict.fromkeys(lines):
            while line[0] in interrupted and lines.count(line) > 1:
                lines.remove(line)
        return [effect for _, effect in lines]

    def serve(self, run, time_out=None):
        """Do what the program has asked for."""
        actions = {
            "please answer": lambda: run.send("ok", 3),
            "please answer late": lambda: run.send("late", 3),
            "please stop": run.stop,
            "please cancel": run.cancel,
            "please time out": time_out,
        }
        requests = [effect for _, effect in dict.fromkeys(self.lines()) if effect in actions]
        for request in requests[self._served :]:
            actions[request]()
        self._served = len(requests)


def open_tasks(run):
    return {task.name for dag in run.view().dags.values() for task in dag.tasks if not task.state.is_final}


class Interrupt(BaseException):
    """What ends a function that would wait for ever."""


class Finished:
    """A call of plain Python."""

    def __init__(self, function):
        self._error = None
        try:
            self._value = function()
        except (Exception, Interrupt) as error:
            self._error = error

    def result(self):
        if self._error is not None:
            raise self._error
        return self._value

    def cancel(self):
        assert isinstance(self._error, Interrupt)

    def __await__(self):
        yield from ()
        return self.result()


class PlainPython:
    """`task` is a function call, `retries` is a loop, and a sent value is an element of a list."""

    def __init__(self, ledger):
        self._ledger = ledger
        self._sent = []
        self._count = 0

    def send(self, name, value):
        self._sent.append((name, value))

    def stop(self):
        """The next wait raises `Interrupt`."""

    cancel = stop

    def task(self, function=None, *, retries=0, timeout=None, **options):
        if function is None:
            return lambda function: self.task(function, retries=retries, timeout=timeout)

        def run(*arguments):
            for _ in range(retries):
                with suppress(Exception):
                    return self._attempt(function, arguments)
            try:
                return self._attempt(function, arguments)
            except Interrupt:
                if timeout:
                    raise TimeoutError from None
                raise

        def call(*arguments):
            return Finished(lambda: run(*arguments))

        call.options = lambda **_: call
        call.map = lambda folders, effect: Finished(lambda: [run(folder, effect) for folder in folders])
        return call

    def _attempt(self, function, arguments):
        self._count += 1
        if function.__code__.co_kwonlyargcount:
            return function(*arguments, context=SimpleNamespace(task_name=self._count))
        value = function(*arguments)
        if not asyncio.iscoroutine(value):
            return value
        with ThreadPoolExecutor(1) as thread:  # The caller may have a running loop.
            return thread.submit(asyncio.run, value).result()

    def wait_for(self, name, timeout=None):
        return Answer(self, name, timeout)

    def take(self, name):
        self._ledger.serve(self, self.stop)
        return self._sent.pop()[1] if self._sent and self._sent[-1][0] == name else None


class Answer:
    def __init__(self, python, name, timeout):
        self._python = python
        self._name = name
        self._timeout = timeout

    def result(self):
        if self._name == "never":
            raise Interrupt
        if self._timeout:
            raise TimeoutError
        return self._python.take(self._name)

    def __await__(self):
        while (value := self.result()) is None:
            yield from asyncio.sleep(0).__await__()
        return value


class Behaviour(NamedTuple):
    effects: list
    result: int | None
    """None: the program has not completed."""


def in_plain_python(source, folder):
    ledger = Ledger(folder)
    python = PlainPython(ledger)
    names = {"task": python.task, "wait_for": python.wait_for, "sleep": lambda seconds: Finished(lambda: None)}
    exec(source, names)
    result = None
    with suppress(names["Declined"], Interrupt):
        result = names["root"](str(folder), 0).result()
    return Behaviour(ledger.effects(), result)
