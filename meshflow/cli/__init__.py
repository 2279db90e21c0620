"""The command line: `meshflow`. Only this package uses click. It displays results, and leaves the work to other
packages.

stdout carries data only; progress, hints and warnings go to stderr. `app.py` has the table of commands, `commands/` a
file for each, and the other files the parts that they share. The file of a command is imported when the command is
called, so `meshflow --help` is fast.
"""

import codecs
import io
import os
import signal
import sys


def main() -> None:
    """Run the command line of this process."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        # Until `app.cli` is called, Ctrl-C ends this process without a traceback of the imports.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from meshflow.rare_collection import rarely_collected

    codecs.register_error(_ERROR_HANDLER, _encode_error)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_ERROR_HANDLER)
    with rarely_collected:
        from meshflow.cli.app import cli

        if "_MESHFLOW_COMPLETE" in os.environ:
            from click.shell_completion import add_completion_class

            from meshflow.cli.bash_completion import Bash

            add_completion_class(Bash)
        rarely_collected.settle()
        cli(prog_name="meshflow")


_ERROR_HANDLER = "meshflow.terminal"


def _encode_error(problem: UnicodeError) -> tuple[str | bytes, int]:
    """The output for a character that the terminal cannot display. Bytes that were not valid text are not changed."""
    assert isinstance(problem, UnicodeEncodeError)
    character = problem.object[problem.start]
    return (os.fsencode(character) if "\udc80" <= character <= "\udcff" else "?"), problem.start + 1
