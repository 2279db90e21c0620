import checking
import polars as pl

from meshflow import task, workflow

DOUBLED = (pl.col("count") * 2).alias("doubled")
SCHEMA = {"motor": pl.Categorical, "count": pl.Int64}


@task
def table():
    return pl.DataFrame({"motor": ["a", "b"] * 50_000, "count": [1, 2] * 50_000}, schema=SCHEMA)


@task
def plan(motor, rows):
    return rows.lazy().filter(pl.col("motor") == motor).with_columns(DOUBLED)


@task
def check(plans):
    totals = pl.concat(plans).group_by("motor").agg(pl.col("doubled").sum()).sort("doubled").collect()
    assert totals.rows() == [("a", 100_000), ("b", 200_000)]
    assert totals["doubled"].map_elements(lambda each: each // 1000, return_dtype=pl.Int64).to_list() == [100, 200]
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(plan.map(["a", "b"], rows=table()))


def calls(client):
    rows = table.function()
    assert client.submit(pl.DataFrame.with_columns, rows, DOUBLED).result().equals(rows.with_columns(DOUBLED))


if __name__ == "__main__":
    checking.main(flow, calls)
