"""A program on a host of a lab, which a test gives its statements piece by piece."""

import ast
import json
import select
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from textwrap import dedent
from typing import Any

from meshflow.testing.lab.hosts import Host
from tests.patience import PATIENCE_S

_READER = """
import ast, json, os, sys, traceback
def read():
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    for line in sys.stdin:
        try:
            code = ast.parse(json.loads(line))
            last = (code.body if isinstance(code.body[-1], ast.Expr) else ast.parse("None").body).pop().value
            exec(compile(code, "<test>", "exec"), globals())
            answer = eval(compile(ast.Expression(last), "<test>", "eval"), globals()), ""
        except BaseException:
            answer = None, traceback.format_exc()
        print(repr(answer), file=answers, flush=True)
read()
"""


class Program:
    def __init__(self, host: Host, process: "subprocess.Popen[str]") -> None:
        self.host, self.process = host, process

    def __call__(self, code: str) -> Any:
        """Run statements. Returns the value of the last one, which must be a literal."""
        print(json.dumps(dedent(code)), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], PATIENCE_S)[0], f"this does not end:\n{code}"
        value, error = ast.literal_eval(self.process.stdout.readline())
        assert not error, error
        return value

    def megabytes(self, code: str) -> tuple[Any, int, int]:
        """The same, and the MB that the host has sent and received meanwhile."""
        before = self.host.traffic()
        value = self(code)
        passed = self.host.traffic() - before
        return value, passed.sent_bytes // 10**6, passed.received_bytes // 10**6


@contextmanager
def program_on(host: Host, beginning: str) -> Iterator[Program]:
    with host.start(host.python, "-c", _READER, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            program = Program(host, process)
            program(beginning)
            yield program
        finally:
            process.kill()
