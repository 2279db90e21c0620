"""The program of `test_across_hosts.py`. Each case computes something on the mesh and in plain Python, and compares.

Its arguments are a folder that all hosts see, the first word of the names of some cases, and a seed.
"""

import hashlib
import operator
import random
import socket
import sys
import time
import traceback
from collections import Counter
from functools import partial
from pathlib import Path

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import joblib
import numpy as np
import pandas as pd
import xarray as xr

import meshflow.joblib_backend  # noqa: F401
from meshflow import task, workflow
from meshflow.client.local_mesh import shared_client
from meshflow.dask_get import get


def far(value):
    """The value, on a host with a node. It takes so long that the parts of a collection spread over the hosts."""
    assert socket.gethostname() != "program", "the program has done the work itself"
    time.sleep(0.02)
    return value


def cuts(rng, size, count):
    """The borders of unequal parts."""
    return [0, *sorted(rng.choice(range(1, size), count - 1, replace=False).tolist()), size]


# --- random graphs ---

SIZES = (0, 100, 60_000, 70_000, 1_100_000, 5_000_000)
"""In bytes, on both sides of the sizes from which values travel in other ways."""


def mix(number, kind, size, *parents, named=None):
    """A value that depends on each byte of the arguments, and on their order."""
    seed = hashlib.sha256(repr((number, digest(parents), digest(named))).encode()).digest()
    data = np.random.default_rng(list(seed)).bytes(size + 32)
    array = np.frombuffer(data, np.uint8).copy()
    return {"bytes": data, "array": array, "parts": {"even": array[::2], "both": [array, number]}}[kind]


def far_mix(*arguments, **named):
    return far(mix(*arguments, **named))


def digest(value):
    if isinstance(value, dict):
        return {key: digest(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [digest(each) for each in value]
    return hashlib.sha256(bytes(value)).hexdigest() if isinstance(value, bytes | np.ndarray) else value


def build(seed, call):
    """Some values of a graph with chains, joins, values that many need, and large arguments."""
    rng, made = random.Random(seed), []
    given = np.random.default_rng(seed).integers(0, 256, rng.choice(SIZES), np.uint8)
    for number in range(40):
        near = rng.choice([made[-3:], made[:2], made])
        parents = [rng.choice(near) for _ in range(rng.choice([0, 1, 1, 2, 2, 5]) if made else 0)]
        named = {"named": rng.choice([given, *near])} if rng.random() < 0.3 else {}
        made.append(call(number, rng.choice(["bytes", "array", "parts"]), rng.choice(SIZES), *parents, **named))
    return [*rng.sample(made, 6), call(40, "bytes", 0, *made)]


@task
def listed(values):
    return values


@workflow
def random_graph(seed: int):
    return listed(build(seed, task(far_mix)))


def graph_as_workflow(seed):
    found = shared_client().submit(random_graph, {"seed": seed}).result()
    assert digest(found) == digest(build(seed, mix))


def graph_as_calls(seed):
    client = shared_client()
    assert digest(client.gather(build(seed, partial(client.submit, far_mix)))) == digest(build(seed, mix))


# --- dask.array ---

ARRAYS = {
    "transposed": lambda x: (x + x.T).mean(axis=0),
    "centred": lambda x: (x - x.mean()).max(axis=1),
    "product": lambda x: x @ x.T,
    "rechunk": lambda x: x.rechunk((-1, 50)) if isinstance(x, da.Array) else x,
    "reshape": lambda x: x.reshape(-1, 20, 20).std(axis=1),
    "cumsum": lambda x: x.cumsum(axis=0),
    "mask": lambda x: x[:, 0][x[:, 1] > 0.5],
    "take": lambda x: x[[399, 3, 200, 3, 77], ::-3],
    "concatenate": lambda x: np.concatenate([x, 2 * x[:100]]).argmax(axis=0),
    "histogram": lambda x: np.histogram(x, bins=20, range=(0, 1))[0],
    "unique": lambda x: np.unique((50 * x).astype(int)),
    "overlap": lambda x: np.gradient(x, axis=0),
    "svd": lambda x: np.linalg.svd(x[:, :8].rechunk({1: -1}) if isinstance(x, da.Array) else x[:, :8])[1],
    "persist": lambda x: (x.persist() if isinstance(x, da.Array) else x).sum(axis=0),
}


def arrays(seed):
    rng = np.random.default_rng(seed)
    plain = rng.random((400, 400))
    chunks = tuple(tuple(np.diff(cuts(rng, 400, count)).tolist()) for count in (3, 2))
    return plain, da.from_array(plain, chunks).map_blocks(far, meta=plain[:0, :0])


def array_case(operation, seed):
    plain, lazy = arrays(seed)
    np.testing.assert_allclose(operation(lazy).compute(), operation(plain), atol=1e-12)


def array_with_default_chunks(seed):
    x = da.arange(40_000_000 + seed, dtype=float).map_blocks(far, meta=np.empty(0))
    assert x.npartitions > 1
    assert (x - x.mean()).max().compute() == (len(x) - 1) / 2


def array_to_zarr(seed):
    plain, lazy = arrays(seed)
    (lazy.rechunk(100) + 1).to_zarr(path := f"{sys.argv[1]}/array{seed}.zarr")
    np.testing.assert_array_equal(da.from_zarr(path).compute(), plain + 1)


def array_into_memory(seed):
    plain, lazy = arrays(seed)
    da.store(lazy, target := np.zeros_like(plain))
    np.testing.assert_array_equal(target, plain)


# --- dask.dataframe ---


def _of_dask(frame, **options):
    return options if isinstance(frame, dd.DataFrame) else {}


FRAMES = {
    "merge": lambda a, b: a.merge(b, on="key", **_of_dask(a, broadcast=False)),
    "outer_merge": lambda a, b: a.merge(b, on="key", how="outer"),
    "groupby_sum": lambda a, b: a.groupby("word").x.sum().reset_index(),
    "groupby_split": lambda a, b: a.groupby("key").agg({"x": "mean"}, **_of_dask(a, split_out=3)).reset_index(),
    "groupby_median": lambda a, b: a.groupby("word").x.median().reset_index(),
    "groupby_apply": lambda a, b: (
        a.groupby("word").x.apply(np.ptp, **_of_dask(a, meta=("x", float))).to_frame().reset_index()
    ),
    "groupby_transform": lambda a, b: a.groupby("word").x.transform("max", **_of_dask(a, meta=("x", float))).to_frame(),
    "nunique": lambda a, b: a.groupby("word").key.nunique().reset_index(),
    "shuffle": lambda a, b: a.shuffle("key") if _of_dask(a, is_lazy=True) else a,
    "drop_duplicates": lambda a, b: a[["key", "word"]].drop_duplicates(**_of_dask(a, split_out=3)),
    "value_counts": lambda a, b: a.word.value_counts().reset_index(),
}
"""The order of their rows is not defined."""

ORDERED_FRAMES = {
    "set_index": lambda a, b: a.set_index("x") if _of_dask(a, is_lazy=True) else a.set_index("x").sort_index(),
    "sort_values": lambda a, b: a.sort_values("x", ascending=False),
    "nlargest": lambda a, b: a.nlargest(30, "x"),
    "rolling": lambda a, b: a[["x"]].rolling(2).mean(),
    "cumsum": lambda a, b: a[a.x > 0.3][["key"]].cumsum(),
    "repartition": lambda a, b: a.repartition(npartitions=2) if _of_dask(a, is_lazy=True) else a,
}


def frame_case(operation, is_ordered, seed):
    rng, rows = np.random.default_rng(seed), 20_000
    words = [f"w{each}" for each in rng.integers(0, 40, rows)]
    first = pd.DataFrame({"key": rng.integers(0, 3000, rows), "word": words, "x": rng.random(rows)})
    second = pd.DataFrame({"key": rng.permutation(4000)[:2500], "y": rng.random(2500)})
    lazy = [dd.from_pandas(each, count).map_partitions(far, meta=each[:0]) for each, count in ((first, 5), (second, 3))]
    both = [operation(*lazy).compute(), operation(first, second)]
    if not is_ordered:
        both = [each.sort_values(list(each.columns)).reset_index(drop=True) for each in both]
    pd.testing.assert_frame_equal(*both, check_dtype=False, check_index_type=False)


# --- dask.bag ---


def _last_digit(number):
    return number % 10


BAGS = {
    "groupby": (
        lambda bag: bag.groupby(_last_digit).starmap(lambda key, group: (key, sorted(group))),
        lambda items: [(key, sorted(each for each in items if each % 10 == key)) for key in range(10)],
    ),
    "foldby": (
        lambda bag: bag.foldby(_last_digit, operator.add),
        lambda items: [(key, sum(each for each in items if each % 10 == key)) for key in range(10)],
    ),
    "frequencies": (lambda bag: bag.frequencies(), lambda items: Counter(items).items()),
    "distinct": (lambda bag: bag.map(str).distinct(), lambda items: set(map(str, items))),
    "topk": (lambda bag: bag.filter(_last_digit).topk(9), lambda items: sorted(filter(_last_digit, items))[-9:]),
    "repartition": (lambda bag: bag.map(lambda each: [each] * 2).flatten().repartition(2), lambda items: items * 2),
    "join": (
        lambda bag: bag.join([3, 14], _last_digit),
        lambda items: [(other, each) for each in items for other in (3, 14) if other % 10 == each % 10],
    ),
}


def bag_case(operation, plainly, seed):
    items = np.random.default_rng(seed).integers(0, 500, 5000).tolist()
    assert sorted(operation(db.from_sequence(items, npartitions=6).map_partitions(far))) == sorted(plainly(items))


# --- xarray ---

DATASETS = {
    "anomaly": lambda data: data.groupby("time.month") - data.groupby("time.month").mean(),
    "resample": lambda data: data.resample(time="30D").max(),
    "rolling": lambda data: data.rolling(time=3, center=True).mean(),
    "weighted": lambda data: data.weighted(np.cos(data.place / 400)).mean("place"),
    "where": lambda data: data.where(data.heat > 0.2).std("time"),
}


def datasets(seed):
    plain, lazy = (each[:120] for each in arrays(seed))
    coordinates = {"time": pd.date_range("2020-01-01", periods=120), "place": np.arange(400)}
    return [xr.Dataset({"heat": (("time", "place"), each)}, coordinates) for each in (plain, lazy.rechunk((40, 200)))]


def dataset_case(operation, seed):
    plain, lazy = datasets(seed)
    xr.testing.assert_allclose(operation(lazy).compute(), operation(plain))


def dataset_to_zarr(seed):
    plain, lazy = datasets(seed)
    lazy.to_zarr(path := f"{sys.argv[1]}/dataset{seed}.zarr", consolidated=False)
    xr.testing.assert_equal(xr.open_zarr(path, consolidated=False).compute(), plain)


def dataset_to_netcdf(seed):
    """Into a folder that only the host of the program has."""
    plain, lazy = datasets(seed)
    lazy.to_netcdf(path := Path.home() / f"dataset{seed}.nc")
    xr.testing.assert_equal(xr.load_dataset(path), plain)


def dataset_of_many_files(seed):
    plain, _ = datasets(seed)
    paths = [f"{sys.argv[1]}/part{seed}-{number}.nc" for number in range(4)]
    xr.save_mfdataset([plain.isel(time=slice(start, start + 30)) for start in range(0, 120, 30)], paths)
    with xr.open_mfdataset(paths, parallel=True) as lazy:
        xr.testing.assert_allclose(lazy.mean("time").compute(), plain.mean("time"))


# --- joblib ---


def _row_sum(table, row):
    return far(table[row].sum())


def joblib_with_a_large_argument(seed):
    table = np.random.default_rng(seed).random((20, 500_000))
    found = joblib.Parallel(-1, "meshflow")(joblib.delayed(_row_sum)(table, row) for row in range(20))
    assert found == [row.sum() for row in table]


def joblib_as_a_generator(seed):
    work = [(number, "array", size) for number, size in enumerate(random.Random(seed).choices(SIZES, k=20))]
    found = joblib.Parallel(-1, "meshflow", return_as="generator")(joblib.delayed(far_mix)(*each) for each in work)
    assert digest(list(found)) == digest([mix(*each) for each in work])


def joblib_for_scikit_learn(seed):
    from sklearn.linear_model import Ridge
    from sklearn.model_selection import cross_val_score

    table = np.random.default_rng(seed).random((2000, 10))
    score = partial(cross_val_score, Ridge(), table[:, 1:], table.sum(axis=1), cv=4)
    with joblib.parallel_config("meshflow"):
        found = score(n_jobs=-1)
    np.testing.assert_allclose(found, score())


CASES = {
    **{each.__name__: each for each in (graph_as_workflow, graph_as_calls)},
    **{f"array_{name}": partial(array_case, each) for name, each in ARRAYS.items()},
    **{each.__name__: each for each in (array_with_default_chunks, array_to_zarr, array_into_memory)},
    **{f"frame_{name}": partial(frame_case, each, False) for name, each in FRAMES.items()},
    **{f"frame_{name}": partial(frame_case, each, True) for name, each in ORDERED_FRAMES.items()},
    **{f"bag_{name}": partial(bag_case, *each) for name, each in BAGS.items()},
    **{f"dataset_{name}": partial(dataset_case, each) for name, each in DATASETS.items()},
    **{each.__name__: each for each in (dataset_to_zarr, dataset_to_netcdf, dataset_of_many_files)},
    **{each.__name__: each for each in (joblib_with_a_large_argument, joblib_as_a_generator, joblib_for_scikit_learn)},
}

if __name__ == "__main__":
    dask.config.set(scheduler=get)
    for name in [name for name in CASES if name.startswith(sys.argv[2])]:
        try:
            CASES[name](int(sys.argv[3]))
        except Exception:
            print(f"{name} has failed:", traceback.format_exc())
        else:
            print(name, "is right")
