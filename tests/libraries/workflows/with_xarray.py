import checking
import numpy as np
import pandas as pd
import xarray as xr

from meshflow import task, workflow

DAYS = pd.date_range("2024-01-01", periods=60)


@task
def cube():
    values = DAYS.month.to_numpy()[:, None] * np.ones(2000)
    return xr.Dataset({"heat": (("time", "x"), values, {"units": "K"})}, coords={"time": DAYS})


@task
def mean(month, data):
    data["heat"] += 1
    return data["heat"].groupby("time.month").mean(...).sel(month=month)


@task
def check(means, data):
    assert xr.concat(means, "month").values.tolist() == [2, 3]
    assert (float(data["heat"].max()), data["heat"].attrs) == (2, {"units": "K"})
    print("checked")
    return "run is right"


@workflow
def flow():
    data = cube()
    return check(mean.map([1, 2], data=data), data)


def calls(client):
    data = cube.function()
    xr.testing.assert_identical(client.submit(xr.Dataset.cumsum, data, "x").result(), data.cumsum("x"))


if __name__ == "__main__":
    checking.main(flow, calls)
