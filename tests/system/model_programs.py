"""Ways to hold a model, and programs that apply it."""

import json
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

from tests.system.real_mesh import PATIENCE_S, RealMesh

SLOTS = 2

TEXT_READER = (
    "import functools, pathlib\nPATH = 'weights.txt'\nread = lambda path: int(pathlib.Path(path).read_text())\n"
)

HOLDERS = {
    "cached": "@functools.cache\ndef gain():\n    return read(PATH)",
    "global": "GAIN = read(PATH)\ndef gain():\n    return GAIN",
    "lazy-global": (
        "GAIN = None\ndef gain():\n    global GAIN\n    if GAIN is None:\n        GAIN = read(PATH)\n    return GAIN"
    ),
    "object": (
        "class Model:\n    @functools.cached_property\n    def gain(self):\n        return read(PATH)\n"
        "MODEL = Model()\ndef gain():\n    return MODEL.gain"
    ),
    "cached-object": (
        "class Model:\n    @functools.cached_property\n    def gain(self):\n        return read(PATH)\n"
        "@functools.cache\ndef shared():\n    return Model()\ndef gain():\n    return shared().gain"
    ),
    "result": "def gain():\n    return read(PATH)",
}


def output_of(mesh: RealMesh, folder: Path, program: str, **modules: str):
    """The result that a program prints, and its messages."""
    for name, text in {"program": program, **modules}.items():
        (folder / f"{name}.py").write_text(dedent(text))
    command = [sys.executable, "program.py"]
    ended = subprocess.run(
        command, cwd=folder, env=mesh.environment, capture_output=True, text=True, timeout=PATIENCE_S
    )
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout), ended.stderr
