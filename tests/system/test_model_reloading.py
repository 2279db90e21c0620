"""When a process loads its model again, and when it must not."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from textwrap import dedent

import pytest

from meshflow.dependencies.literals import paths_in
from tests.system.model_programs import HOLDERS, SLOTS, TEXT_READER, output_of
from tests.system.real_mesh import PATIENCE_S, RealMesh

pytestmark = pytest.mark.system

LOADERS = {
    "cached": """
        import functools, os, pathlib
        @functools.cache
        def model():
            return int(pathlib.Path("weights.txt").read_text()), os.urandom(8).hex()
    """,
    "lazy-global": """
        import os, pathlib
        MODEL = None
        def model():
            global MODEL
            if MODEL is None:
                MODEL = int(pathlib.Path("weights.txt").read_text()), os.urandom(8).hex()
            return MODEL
    """,
}


@pytest.mark.parametrize("loader", LOADERS)
@pytest.mark.parametrize("options", ["", "inputs=['weights.txt', 'frame.txt']"], ids=["undeclared", "declared"])
def test_warm_runs_reload_for_new_weights_but_not_for_new_data(calm: RealMesh, tmp_path: Path, loader, options) -> None:
    program = f"""
        import json, pathlib, meshflow, loader
        @meshflow.task({options})
        def score():
            frame = int(pathlib.Path("frame.txt").read_text())
            gain, load = loader.model()
            return gain * frame, load
        @meshflow.workflow(warm=True)
        def predict():
            return score()
        if __name__ == "__main__":
            results = []
            with meshflow.Client() as client:
                for gain, frame in [(2, 1), (2, 10), (3, 10), (3, 100)]:
                    pathlib.Path("weights.txt").write_text(str(gain))
                    pathlib.Path("frame.txt").write_text(str(frame))
                    results.append(client.submit(predict).result())
            print(json.dumps(results))
    """
    results, _ = output_of(calm, tmp_path, program, loader=LOADERS[loader])
    assert [score for score, _ in results] == [2, 20, 30, 300]
    assert len({load for _, load in results}) == 2


@pytest.mark.parametrize("cache", [False, True])
def test_a_program_gets_new_weights_from_a_cached_loader_after_a_pause(calm: RealMesh, tmp_path: Path, cache) -> None:
    program = f"""{LOADERS["cached"]}
        import json, time, meshflow
        def score(row):
            return model()[0] * row
        results = []
        with meshflow.Client() as client:
            for gain in (2, 3):
                pathlib.Path("weights.txt").write_text(str(gain))
                time.sleep(1.5)  # The pause is the subject.
                results.append([client.options(cache={cache}).submit(score, row).result() for row in (1, 10, 100)])
        print(json.dumps(results))
    """
    assert output_of(calm, tmp_path, program)[0] == [[2, 20, 200], [3, 30, 300]]


LATE_LOADERS = {
    "cached function": """
        import functools, pathlib
        @functools.cache
        def model(name):
            return int(pathlib.Path(name + ".txt").read_text())
    """,
    "global of a module": """
        import pathlib
        MODELS = {}
        def model(name):
            if name not in MODELS:
                MODELS[name] = int(pathlib.Path(name + ".txt").read_text())
            return MODELS[name]
    """,
}


@pytest.mark.parametrize("kind", LATE_LOADERS)
def test_a_cached_call_notices_what_a_later_uncached_call_has_loaded(tmp_path: Path, mesh: RealMesh, kind) -> None:
    loader = LATE_LOADERS[kind]
    program = """
        import json, meshflow, loader
        def score(name):
            return loader.model(name)
        with meshflow.Client() as client:
            for name in ("first", "first", "second"):
                client.submit(score, name).result()
            client.submit(lambda: loader.__name__).result()
            print(json.dumps(client.options(cache=True).submit(score, "second").result()))
    """
    mesh.start("a", slots=1)
    mesh.await_ready()
    (tmp_path / "first.txt").write_text("1")
    for gain in (2, 3):
        (tmp_path / "second.txt").write_text(str(gain))
        assert output_of(mesh, tmp_path, program, loader=loader)[0] == gain


def test_a_new_revision_of_a_named_model_counts_as_an_upgrade(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import functools, json, pathlib, sys, meshflow
        FOLDER = pathlib.Path.home() / ".cache/huggingface/hub/models--lab--cells"
        @functools.cache
        def model():
            return int((FOLDER / "snapshots" / (FOLDER / "refs/main").read_text() / "weights").read_text())
        @meshflow.task
        def score(row):
            return model() * row
        @meshflow.workflow(cache=True, warm=True)
        def predict(rows: list[int]):
            return score.map(rows)
        def download(revision, gain):
            for path, text in ((f"snapshots/{revision}/weights", str(gain)), ("refs/main", revision)):
                (FOLDER / path).parent.mkdir(parents=True, exist_ok=True)
                (FOLDER / path).write_text(text)
        if __name__ == "__main__":
            with meshflow.Client() as client:
                download("a" * 40, 2)
                results = [client.submit(predict, {"rows": [1, 10, 100, 1000]}).result()]
                download("b" * 40, 3)
                results.append(client.submit(predict, {"rows": [1, 5]}).result())
                results.append(client.submit(predict, {"rows": [1, 10, 100, 1000]}, remake=True).result())
            print(json.dumps(results))
    """
    results, messages = output_of(calm, tmp_path, program)
    assert results == [[2, 20, 200, 2000], [2, 15], [3, 30, 300, 3000]]
    assert f"kept results were made with lab/cells {'a' * 12} (now {'b' * 12})" in messages


@pytest.mark.parametrize(
    ("model", "graph", "weights"),
    [("net.onnx", b"\x08\x08j\x14\n\x08location\x12\x08gains.nc", "gains.nc"), ("net.xml", b"<net/>", "net.bin")],
    ids=["onnx", "openvino"],
)
def test_new_weights_beside_an_unchanged_graph_count(calm: RealMesh, tmp_path: Path, model, graph, weights) -> None:
    pytest.importorskip("netCDF4")
    program = f"""
        import ctypes, functools, json, os, pathlib, meshflow, netCDF4
        @functools.cache
        def model(path="models/{model}"):  # Like a runtime, it finds the weights unobserved.
            netCDF4.getlibversion()
            file = ctypes.pythonapi.open(bytes.fromhex("{f"models/{weights}".encode().hex()}"), os.O_RDONLY)
            return int(os.read(file, 1))
        @meshflow.task
        def score(row):
            return model() * row
        @meshflow.workflow(cache=True, warm=True)
        def predict():
            return score.map([1, 10, 100, 1000])
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(predict).result()))
    """
    (tmp_path / "models").mkdir()
    (tmp_path / "models" / model).write_bytes(graph)
    for gain in (2, 3):
        (tmp_path / "models" / weights).write_text(str(gain))
        assert output_of(calm, tmp_path, program)[0] == [gain, 10 * gain, 100 * gain, 1000 * gain]


def test_a_loader_that_appends_to_a_log_stays_warm_and_cached(calm: RealMesh, tmp_path: Path) -> None:
    pytest.importorskip("netCDF4")
    program = """
        import functools, json, pathlib, meshflow, netCDF4
        @functools.cache
        def model():
            with open("loads.log", "a") as log:
                print(netCDF4.getlibversion(), file=log)
            return 2
        @meshflow.task(cache=True)
        def score(row):
            return model() * row
        @meshflow.workflow(warm=True)
        def predict(first: int):
            return score.map(range(first, first + 6))
        if __name__ == "__main__":
            with meshflow.Client() as client:
                for first in (0, 10, 20):
                    client.submit(predict, {"first": first}).result()
                    with open("loads.log", "a") as log:
                        print("run", file=log)
            print(json.dumps(pathlib.Path("loads.log").read_text().splitlines()))
    """
    lines, _ = output_of(calm, tmp_path, program)
    assert 1 <= len(lines) - lines.count("run") <= SLOTS


WORKERS = """
    import functools, multiprocessing
    def read(number):
        with open(f"data/{number}.txt") as file:
            return int(file.read())
    @functools.cache
    def kept_pool():
        return multiprocessing.get_context("fork").Pool(1)
    def by_kept_pool(_):
        return sum(kept_pool().map(read, range(3)))
    def by_new_pool(method):
        with multiprocessing.get_context(method).Pool(1) as pool:
            return sum(pool.map(read, range(3)))
"""


def totals_after_edits(mesh: RealMesh, folder: Path, program: str):
    (folder / "data").mkdir()
    for value in (1, 2):
        for number in range(3):
            (folder / f"data/{number}.txt").write_text(str(value))
        yield output_of(mesh, folder, program, workers=WORKERS)


def test_cached_calls_are_not_reused_if_workers_of_an_earlier_call_have_read(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import json, meshflow, workers
        with meshflow.Client() as client:
            print(json.dumps(client.gather(client.options(cache=True).map(workers.by_kept_pool, range(30)))))
    """
    assert [totals for totals, _ in totals_after_edits(calm, tmp_path, program)] == [[3] * 30, [6] * 30]


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_an_edit_of_the_files_of_workers_is_noticed_or_named(calm: RealMesh, tmp_path: Path, method) -> None:
    program = f"""
        import json, meshflow, workers
        @meshflow.workflow(cache=True)
        def total():
            return meshflow.task(workers.by_new_pool)({method!r})
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(total).result()))
    """
    (first, _), (second, messages) = totals_after_edits(calm, tmp_path, program)
    assert first == 3
    assert second == 6 or "kept results were made with" in messages


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_cached_calls_notice_or_name_an_edit_of_the_files_of_workers(calm: RealMesh, tmp_path: Path, method) -> None:
    program = f"""
        import json, meshflow, workers
        if __name__ == "__main__":
            with meshflow.Client() as client:
                print(json.dumps(client.options(cache=True).submit(workers.by_new_pool, {method!r}).result()))
    """
    (first, _), (second, messages) = totals_after_edits(calm, tmp_path, program)
    assert first == 3
    assert second == 6 or "were made with" in messages


@pytest.mark.parametrize("holder", ["cached", "lazy-global"])
def test_weights_that_a_step_rewrites_within_a_run_give_new_predictions(calm: RealMesh, tmp_path: Path, holder) -> None:
    program = """
        import json, pathlib, meshflow, model
        @meshflow.task(outputs=["weights.txt"])
        def train(gain):
            pathlib.Path("weights.txt").write_text(str(gain))
        @meshflow.task(inputs=["weights.txt"], batch_size=2)
        def predict(rows):
            return [model.gain() * row for row in rows]
        @meshflow.workflow(cache=True)
        def rounds():
            found = []
            for gain in (1, 2, 3):
                found.append(predict.map([1] * 6, after=train(gain, after=found[-1:])))
            return found
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(rounds).result()))
    """
    assert output_of(calm, tmp_path, program, model=TEXT_READER + HOLDERS[holder])[0] == [
        [each] * 6 for each in (1, 2, 3)
    ]


def test_later_calls_in_a_process_can_spawn_workers_that_import_the_program(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import concurrent.futures, json, multiprocessing, meshflow, workers
        def total():
            with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                return sum(pool.map(workers.read, range(3)))
        if __name__ == "__main__":
            with meshflow.Client() as client:
                print(json.dumps([client.submit(total).result() for _ in range(3)]))
    """
    assert next(totals_after_edits(calm, tmp_path, program))[0] == [3, 3, 3]


REWRITTEN = """
    import json, pathlib, time, meshflow, model
    @meshflow.task
    def train(gain):
        pathlib.Path("weights.txt").write_text(str(gain))
    @meshflow.task
    def predict(row):
        time.sleep(0.1)
        return model.gain() * row
    @meshflow.workflow
    def rounds():
        first = predict.map([1] * 4, after=train(1))
        return first, predict.map([1] * 4, after=train(2, after=first))
    if __name__ == "__main__":
        print(json.dumps(meshflow.Client().submit(rounds).result()))
"""


def test_a_cached_function_loads_undeclared_weights_again_that_change_within_a_run(calm: RealMesh, tmp_path) -> None:
    results, messages = output_of(calm, tmp_path, REWRITTEN, model=TEXT_READER + HOLDERS["cached"])
    assert results == [[1] * 4, [2] * 4]
    assert "reloaded changed files" in messages
    assert "old values" not in messages


@pytest.mark.parametrize("holder", ["lazy-global", "object"])
def test_a_variable_with_undeclared_weights_that_change_within_a_run_is_named(calm: RealMesh, tmp_path, holder) -> None:
    _, messages = output_of(calm, tmp_path, REWRITTEN, model=TEXT_READER + HOLDERS[holder])
    assert "may have kept old values" in messages
    assert "weights.txt" in messages


@pytest.mark.parametrize("loader", LOADERS)
def test_the_files_that_a_loop_works_on_do_not_reload_its_model(calm: RealMesh, tmp_path: Path, loader) -> None:
    helpers = """
        import functools, sqlite3
        @functools.cache
        def database():
            return sqlite3.connect("scores.db", isolation_level=None)
        def step():
            count = int(pathlib.Path("count.txt").read_text()) + model()[0]
            pathlib.Path("count.txt").write_text(str(count))
            database().execute("insert into scores values (?)", (count,))
            return model()[1]
    """
    program = """
        import json, pathlib, sqlite3, meshflow, loader
        @meshflow.workflow
        def loop():
            loads = []
            for _ in range(12):
                loads.append(meshflow.task(loader.step)(after=loads[-1:]))
            return loads
        if __name__ == "__main__":
            sqlite3.connect("scores.db").execute("create table scores (score)")
            pathlib.Path("weights.txt").write_text("1")
            pathlib.Path("count.txt").write_text("0")
            print(json.dumps(meshflow.Client().submit(loop).result()))
    """
    loads, messages = output_of(calm, tmp_path, program, loader=LOADERS[loader] + helpers)
    assert (tmp_path / "count.txt").read_text() == "12"
    assert len({*loads}) <= SLOTS
    assert "changed files" not in messages


ROUNDS = {
    "task calls": """
        @meshflow.task
        def loop():
            found = []
            for gain in (1, 2, 3):
                meshflow.task(train)(gain).result()
                found.append(meshflow.task(predict).map([1] * 4).result())
            return found
        @meshflow.workflow
        def main():
            return loop()
        def rounds(client):
            return client.submit(main).result()
    """,
    "calls": """
        def rounds(client):
            found = []
            for gain in (1, 2, 3):
                client.submit(train, gain).result()
                found.append(client.gather(client.map(predict, [1] * 4)))
            return found
    """,
}


def output_of_rounds(mesh: RealMesh, folder: Path, way: str, holder: str):
    program = f"""
        import json, pathlib, time, meshflow, model
        def train(gain):
            pathlib.Path("weights.txt").write_text(str(gain))
        def predict(row):
            time.sleep(0.05)
            return model.gain() * row
        {ROUNDS[way]}
        if __name__ == "__main__":
            with meshflow.Client() as client:
                print(json.dumps(rounds(client)))
    """
    return output_of(mesh, folder, program, model=TEXT_READER + HOLDERS[holder])


@pytest.mark.parametrize("holder", ["cached", "cached-object"])
@pytest.mark.parametrize("way", ROUNDS)
def test_rounds_of_training_and_prediction_get_new_weights(calm: RealMesh, tmp_path: Path, way, holder) -> None:
    assert output_of_rounds(calm, tmp_path, way, holder)[0] == [[gain] * 4 for gain in (1, 2, 3)]


def test_calls_warn_once_of_a_variable_with_old_weights(calm: RealMesh, tmp_path: Path) -> None:
    assert output_of_rounds(calm, tmp_path, "calls", "lazy-global")[1].count("may have kept old values") == 1


def test_loaders_that_write_a_large_file_do_not_clear_each_other(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import functools, json, os, pathlib, time, meshflow
        @functools.cache
        def model():
            pathlib.Path("converted.bin").write_bytes(bytes(2**21))
            return len(pathlib.Path("converted.bin").read_bytes()), os.urandom(8).hex()
        @meshflow.task
        def predict():
            time.sleep(0.05)
            return model()[1]
        @meshflow.workflow
        def loop():
            return [predict() for _ in range(12)]
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(loop).result()))
    """
    assert len({*output_of(calm, tmp_path, program)[0]}) <= SLOTS


def test_a_file_name_with_a_long_suffix_counts_as_a_path() -> None:
    assert paths_in(["model.safetensors", "a few words."]) == ["model.safetensors"]


@pytest.mark.parametrize("options", ["", "batch_size=2, "], ids=["rows", "slices"])
def test_the_only_input_may_be_a_relative_path_in_the_list(calm: RealMesh, tmp_path: Path, options) -> None:
    program = f"""
        import json, pathlib, meshflow
        @meshflow.task({options}inputs=["$paths"])
        def read(paths):
            is_slice = isinstance(paths, list)
            return [pathlib.Path(path).read_text() for path in paths] if is_slice else pathlib.Path(paths).read_text()
        @meshflow.workflow
        def texts():
            return read.map([f"{{name}}.txt" for name in "abc"])
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(texts).result()))
    """
    for name in "abc":
        (tmp_path / f"{name}.txt").write_text(name.upper())
    assert output_of(calm, tmp_path, program)[0] == ["A", "B", "C"]


READ = "import contextvars, functools, glob, os, queue, sqlite3, threading\n" + TEXT_READER
KEEPERS = {
    "thread": """
        LOCAL = threading.local()
        def gain():
            if not hasattr(LOCAL, "model"):
                LOCAL.model = read(PATH)
            return LOCAL.model
    """,
    "context": """
        MODEL = contextvars.ContextVar("model", default=None)
        def gain():
            if MODEL.get() is None:
                MODEL.set(read(PATH))
            return MODEL.get()
    """,
    "queue": """
        @functools.cache
        def pool():
            return queue.Queue()
        def gain():
            model = read(PATH) if pool().empty() else pool().get()
            pool().put(model)
            return model
    """,
    "registry": """
        @functools.cache
        def models():
            return {}
        def gain():
            return models().get("m") or models().setdefault("m", read(PATH))
    """,
    "lazy attribute": """
        class Predictor:
            model = None
            def gain(self):
                if self.model is None:
                    self.model = read(PATH)
                return self.model
        shared = functools.cache(lambda: Predictor())
        def gain():
            return shared().gain()
    """,
    "cache in an attribute": """
        class Predictor:
            def __init__(self):
                self.load = functools.lru_cache(self._load)
            def _load(self, path):
                return read(path)
        shared = functools.cache(lambda: Predictor())
        def gain():
            return shared().load(PATH)
    """,
    "database": """
        @functools.cache
        def gain():
            connection = sqlite3.connect("weights.db")
            (value,) = connection.execute("pragma user_version").fetchone()
            connection.close()
            return value
    """,
}

CACHED_ROWS = """
    import json, meshflow, model
    @meshflow.workflow(cache=True)
    def predict():
        return meshflow.task(lambda row: model.gain() * row).map([1, 10, 100, 1000])
    if __name__ == "__main__":
        print(json.dumps(meshflow.Client().submit(predict).result()))
"""


@pytest.mark.parametrize("keeper", KEEPERS)
def test_all_cached_rows_depend_on_a_model_wherever_it_is_kept(calm: RealMesh, tmp_path: Path, keeper) -> None:
    for gain in (2, 3):
        (tmp_path / "weights.txt").write_text(str(gain))
        with closing(sqlite3.connect(tmp_path / "weights.db")) as database:
            database.execute(f"pragma user_version = {gain}")
        results, _ = output_of(calm, tmp_path, CACHED_ROWS, model=READ + dedent(KEEPERS[keeper]))
        assert results == [gain, 10 * gain, 100 * gain, 1000 * gain]


def test_a_predictor_with_a_counter_does_not_keep_its_inputs(calm: RealMesh, tmp_path: Path) -> None:
    model = """
        class Predictor:
            count = 0
            def score(self, path):
                self.count += 1
                return int(open(path).read()), os.urandom(8).hex()
        shared = functools.cache(lambda: Predictor())
    """
    program = CACHED_ROWS.replace("model.gain() * row", "model.shared().score(f'{row}.txt')")
    for row in (1, 10, 100, 1000):
        (tmp_path / f"{row}.txt").write_text("1")
    first, _ = output_of(calm, tmp_path, program, model=READ + dedent(model))
    (tmp_path / "1.txt").write_text("2")
    second, _ = output_of(calm, tmp_path, program)
    assert second[0][0] == 2
    assert second[1:] == first[1:]


def test_calls_get_the_latest_checkpoint(calm: RealMesh, tmp_path: Path) -> None:
    model = """
        @functools.cache
        def latest():
            return max(glob.glob("checkpoints/*.txt"))
        @functools.cache
        def gain():
            return int(open(latest()).read())
    """
    program = """
        import json, pathlib, meshflow, model
        def predict(_):
            return model.latest() and model.gain()
        with meshflow.Client() as client:
            found = []
            for gain in (1, 2, 3):
                client.submit(pathlib.Path(f"checkpoints/{gain}.txt").resolve().write_text, str(gain)).result()
                found += client.gather(client.map(predict, range(4)))
            print(json.dumps(found))
    """
    (tmp_path / "checkpoints").mkdir()
    results, messages = output_of(calm, tmp_path, program, model=READ + dedent(model))
    assert results == [1] * 4 + [2] * 4 + [3] * 4
    assert "old values" not in messages


@pytest.mark.parametrize(("path", "has_note"), [("os.path.abspath('weights.txt')", True), ("'weights.txt'", False)])
def test_a_load_for_each_working_folder_is_named(calm: RealMesh, tmp_path: Path, path, has_note) -> None:
    program = f"""
        import functools, json, os, pathlib, meshflow
        @functools.cache
        def model(path):
            return int(pathlib.Path(path).read_text())
        @meshflow.task(inputs=["weights.txt"], batch_size=1)
        def predict(rows):
            return [model({path}) * row for row in rows]
        @meshflow.workflow
        def main():
            return predict.map(range(12))
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(main).result()))
    """
    (tmp_path / "weights.txt").write_text("1")
    results, messages = output_of(calm, tmp_path, program)
    assert results == [*range(12)]
    assert ("loaded again in each working folder: model()" in messages) == has_note


def test_calls_warn_once_if_a_loader_misses_a_variable_of_the_shell(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import functools, os, meshflow, settings
        @functools.cache
        def model():
            return os.environ.get("CHECKPOINT", "base"), settings.SIZE
        with meshflow.Client() as client:
            client.gather(client.map(lambda _: model(), range(4)))
    """
    (tmp_path / "program.py").write_text(dedent(program))
    command = [sys.executable, "program.py"]
    (tmp_path / "settings.py").write_text("import os\nSIZE = os.environ.get('MODEL_SIZE')")
    variables = calm.environment | {"CHECKPOINT": "tuned", "MODEL_SIZE": "large"}
    ended = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=PATIENCE_S)
    assert ended.stderr.count("CHECKPOINT") == 1
    assert "MODEL_SIZE" not in ended.stderr


@pytest.mark.parametrize(("holder", "note"), [("cached", "reloaded changed files"), ("lazy-global", "changed files")])
def test_declared_weights_that_change_during_a_map_are_named(calm: RealMesh, tmp_path: Path, holder, note) -> None:
    program = f"""
        import json, os, time, meshflow, model
        @meshflow.task(inputs=["weights.txt"], concurrency=1)
        def predict(row):
            gain = model.gain()
            if row == 5 and gain == 1:  # As a training job would.
                os.replace(*map(bytes.fromhex, {[bytes(tmp_path / name).hex() for name in ("new.txt", "weights.txt")]}))
            return gain
        @meshflow.workflow(cache=True)
        def main():
            return predict.map(range(12))
        if __name__ == "__main__":
            print(json.dumps(meshflow.Client().submit(main).result()))
    """
    (tmp_path / "weights.txt").write_text("1")
    (tmp_path / "new.txt").write_text("2")
    results, messages = output_of(calm, tmp_path, program, model=TEXT_READER + HOLDERS[holder])
    assert results[0] == 1
    assert results[-1] == 2 or holder != "cached"
    assert f"{note}: weights.txt" in messages
    assert output_of(calm, tmp_path, program)[0] == [2] * 12


def test_calls_follow_a_changed_link(calm: RealMesh, tmp_path: Path) -> None:
    program = """
        import json, os, meshflow, model
        def predict(_):
            return model.gain()
        with meshflow.Client() as client:
            found = []
            for gain in (1, 2, 3):
                os.symlink(f"{gain}.txt", "new")
                os.replace("new", "weights.txt")
                found += client.gather(client.map(predict, range(4)))
            print(json.dumps(found))
    """
    for gain in (1, 2, 3):
        (tmp_path / f"{gain}.txt").write_text(str(gain))
    model = TEXT_READER + HOLDERS["cached"].replace("PATH", "pathlib.Path(PATH).resolve()")
    assert output_of(calm, tmp_path, program, model=model)[0] == [1] * 4 + [2] * 4 + [3] * 4
