"""How fast are real models applied to many inputs? `python -m benchmarks.models`

This Python needs `pip install sentence-transformers timm pyarrow "ray[data]"`. The models are downloaded by name.
"""

import itertools
import os
import random
import re
import sys
import tempfile
from collections import defaultdict
from functools import partial
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from benchmarks import systems
from benchmarks.measure import ROOT, Figure, Report, answer, seconds_of
from benchmarks.ray_start import APART
from benchmarks.real.usage import watched_memory

QUESTION = "How fast are real models applied to many inputs, compared with a pool of processes and with Ray Data?"

_ROUNDS = 3
_TEXT_COUNT = 20_000
_IMAGE_COUNT = 2000
_TIMEOUT_S = 3600
_SCRIPTS = ROOT / "benchmarks" / "inference"
_PACKAGES = ("torch", "sentence_transformers", "timm", "pyarrow", "ray")
_POOL = "multiprocessing.Pool"
_RAY = "Ray Data"


class _Work(NamedTuple):
    title: str
    module: str
    source: Path
    suffix: str

    def output(self, system: str) -> Path:
        return self.source.with_name(f"{self.source.stem}-{system[:3]}{self.suffix}")

    def command(self, system: str) -> list[str]:
        source, output = str(self.source), str(self.output(system))
        if system == _POOL:
            return [sys.executable, str(_SCRIPTS / f"{self.module}.py"), source, output]
        if system == _RAY:
            return [*APART, sys.executable, str(_SCRIPTS / "on_ray.py"), self.module, source, output]
        flow = str(_SCRIPTS / f"{self.module}_flow.py")
        run = [sys.executable, "-m", "meshflow", "run", flow, f"source={source}", f"output={output}"]
        return ["env", "-C", str(self.source.parent), *run]


def measure() -> Report:
    """Each sample is one command, from its start to its exit. The systems take turns."""
    if missing := [name for name in _PACKAGES if find_spec(name) is None]:
        return Report(QUESTION, (), skipped=(f"models: {', '.join(missing)} must be installed",))
    values: dict[tuple[str, str], list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        texts = _Work(f"{_TEXT_COUNT:,} texts", "embedding", _write_texts(folder), ".npy")
        images = _Work(f"{_IMAGE_COUNT:,} images", "classification", _write_images(folder, _IMAGE_COUNT), ".parquet")
        more = images._replace(title=f"{10 * _IMAGE_COUNT:,} images", source=_write_images(folder, 10 * _IMAGE_COUNT))

        def sample(works: tuple[_Work, ...], system: str) -> None:
            for work in works:
                took_s, peak_bytes = _run(work, system)
                _check(work, system)
                values[f"time: {work.title}, {system}", "s"].append(took_s)
                values[f"memory: {work.title}, {system}", "MB"].append(peak_bytes / 1e6)
                print(f"{work.title}, {system}: {took_s:.1f} s, {peak_bytes / 1e6:.0f} MB", flush=True)

        download = "import classification, embedding; classification.model(); embedding.model()"
        systems.run([sys.executable, "-c", download], _TIMEOUT_S, {"PYTHONPATH": str(_SCRIPTS)})
        names = [_POOL, systems.OURS, _RAY]
        skipped = systems.in_rounds(names, _ROUNDS, lambda _: None, partial(sample, (texts, images)))
        sample((more,), systems.OURS)
    figures = tuple(Figure(name, unit, tuple(samples)) for (name, unit), samples in values.items())
    return Report(QUESTION, figures, {name: metadata.version(name) for name in _PACKAGES}, skipped)


def _run(work: _Work, system: str) -> tuple[float, int]:
    """The seconds and the peak memory. Ray has no network and another home, so no system asks for new revisions."""
    hub = os.environ.get("HF_HOME") or str(Path.home() / ".cache" / "huggingface")
    environment = {"PYTHONPATH": f"{ROOT}{os.pathsep}{_SCRIPTS}", "HF_HOME": hub, "HF_HUB_OFFLINE": "1"}
    work.output(system).unlink(missing_ok=True)
    with watched_memory() as memory:
        took_s = seconds_of(partial(systems.run, work.command(system), _TIMEOUT_S, environment))
    return took_s, memory.peak_bytes


def _check(work: _Work, system: str) -> None:
    """Ray's batches have other rows, which changes the last bits of a vector."""
    import numpy as np
    import pyarrow.parquet

    if work.suffix == ".npy":
        found, expected = np.load(work.output(system)), np.load(work.output(_POOL))
        is_right = found.shape == expected.shape and np.abs(found - expected).max() <= (1e-5 if system == _RAY else 0)
    else:
        labels = pyarrow.parquet.read_table(work.output(system))["label"].to_pylist()
        reference = work.source.with_name(f"images-{_IMAGE_COUNT}-{_POOL[:3]}.parquet")
        repeats = len(os.listdir(work.source)) // _IMAGE_COUNT
        is_right = labels == repeats * pyarrow.parquet.read_table(reference)["label"].to_pylist()
    if not is_right:
        raise systems.NotAvailable(f"its results for {work.title} differ from those of the pool")


def _write_texts(folder: Path) -> Path:
    """Runs of 6 to 20 words from Python's own help."""
    from pydoc_data.topics import topics

    words = re.findall(r"[A-Za-z]+", " ".join(topics.values()))
    rng = random.Random(1)
    starts = (rng.randrange(len(words) - 20) for _ in range(_TEXT_COUNT))
    path = folder / "texts.txt"
    path.write_text("\n".join(" ".join(words[start : start + rng.randint(6, 20)]) for start in starts))
    return path


def _write_images(folder: Path, count: int) -> Path:
    """JPEG files of 640 x 480 pixels with random patches of colour. A larger folder repeats the first one."""
    from PIL import Image

    images = folder / f"images-{count}"
    images.mkdir()
    rng = random.Random(1)
    for number, first in zip(range(count), itertools.cycle(range(_IMAGE_COUNT))):
        path = images / f"{number:06}.jpg"
        if count == _IMAGE_COUNT:
            Image.frombytes("RGB", (16, 12), rng.randbytes(16 * 12 * 3)).resize((640, 480)).save(path)
        else:
            os.link(folder / f"images-{_IMAGE_COUNT}" / f"{first:06}.jpg", path)
    return images


if __name__ == "__main__":
    answer("models", measure)
