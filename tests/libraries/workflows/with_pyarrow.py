import tempfile

import checking
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from meshflow import task, workflow

SCHEMA = pa.schema([("motor", pa.string()), ("count", pa.int64())])
IS_HIGH = pc.field("count") > 1


@task
def table():
    return pa.table({"motor": ["a", "b"] * 50_000, "count": [1, 2] * 50_000}, schema=SCHEMA)


@task
def part(first, rows):
    with tempfile.TemporaryDirectory() as folder:
        pq.write_table(rows.slice(first, 50_000), f"{folder}/part.parquet")
        return pq.read_table(f"{folder}/part.parquet").filter(IS_HIGH)


@task
def check(parts):
    assert pc.sum(pa.concat_tables(parts)["count"]).as_py() == 100_000
    print("checked")
    return "run is right"


@workflow
def flow():
    return check(part.map([0, 50_000], rows=table()))


def calls(client):
    assert client.submit(table.function).result().equals(rows := table.function())
    assert client.submit(pc.sum, rows["count"]).result().as_py() == 150_000


if __name__ == "__main__":
    checking.main(flow, calls)
