"""Workloads of a few milliseconds for `in_task.py`. As a program, this times each workload that its input names."""

import copy
import io
import os
import sys
import time
from collections.abc import Callable

import numpy as np
import pandas as pd
from scipy.optimize import curve_fit

_X = pd.Series(np.linspace(-3, 3, 200))
_TABLE = pd.DataFrame({"group": np.arange(200) % 20, "x": _X, "y": np.exp(-(_X**2)), "day": "2020-01-02"})
_CSV = _TABLE.to_csv(index=False)
_RECORDS = _TABLE.to_dict("records")


def _peak(_: object, height: float, width: float) -> pd.Series:
    return height * np.exp(-((_X / width) ** 2))


ALL: dict[str, Callable[[], object]] = {
    "pandas: curve_fit on Series": lambda: curve_fit(_peak, _X, _TABLE["y"], p0=(2, 2)),
    "pandas: groupby.apply": lambda: _TABLE.groupby("group")[["x", "y"]].apply(lambda rows: (rows.x * rows.y).mean()),
    "pandas: arithmetic on short Series": lambda: [(_X * number + 1).sum() for number in range(40)],
    "pandas: iterrows": lambda: sum(row["x"] for _, row in _TABLE.iterrows()),
    "pandas: merge and pivot_table": lambda: _TABLE.merge(_TABLE, on="x").pivot_table("y_x", "group_x", "day_y"),
    "pandas: read_csv and describe": lambda: pd.read_csv(io.StringIO(_CSV), parse_dates=["day"]).describe(),
    "only time.strptime": lambda: [time.strptime("2020-01-02", "%Y-%m-%d") for _ in range(500)],
    "only copy.deepcopy": lambda: copy.deepcopy(_RECORDS),
    "only os.path.join": lambda: [os.path.join("data", f"{number}.csv") for number in range(500)],
}


def cpu_s(name: str) -> float:
    """The CPU time of a workload's second run."""
    ALL[name]()
    began_s = time.thread_time()
    ALL[name]()
    return time.thread_time() - began_s


if __name__ == "__main__":
    for line in sys.stdin:
        print(cpu_s(line.strip()), flush=True)
