"""The real script from the start of a command to its end. The further arguments are those of `python`."""

import platform
import subprocess
import sys
from contextlib import nullcontext

from harness import report


class System:
    version = platform.python_version()

    def script(self):
        return subprocess.run([sys.executable, *sys.argv[2:]], stdout=subprocess.PIPE, text=True, check=True).stdout


if __name__ == "__main__":
    report(nullcontext(System()))
