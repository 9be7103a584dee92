"""Three recipes for Parquet files, each checked against DuckDB on the whole data.

    pip install polars duckdb
    python examples/parquet.py

It writes 200 MB to a temporary folder. Expect three lines that end with ``same as DuckDB``.
On several machines, the files must be on a shared file system or in a bucket (see s3_tasks.py).
"""

import tempfile
from functools import partial
from pathlib import Path

import duckdb
import polars as pl

import ringcast

FILES = 8
ROWS = 1_050_000


def generate(folder: Path, number: int) -> Path:
    sale = pl.int_range(number * ROWS, (number + 1) * ROWS)
    path = folder / f"{number}.sales.parquet"
    sales = pl.select(sale=sale, customer=sale.hash(1) // 2, cents=sale * 7919 % 1_000_003 - 1000, shop=sale % 50)
    sales.write_parquet(path, compression="uncompressed")
    return path


def extract_refunds(path: Path) -> Path:
    """Recipe 1: do something to each file. A task may run twice, so it renames a complete file into place."""
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
        pl.scan_parquet(path).filter(pl.col("cents") < 0).sink_parquet(draft := Path(scratch, "draft"))
        return draft.replace(path.with_suffix(".refunds"))


def best_sales(paths: list[Path]) -> pl.DataFrame:
    """Recipe 2: what fits one machine is one task. Polars uses as many threads as the task has slots."""
    return pl.scan_parquet(paths).filter(pl.col("shop") == 7).top_k(10, by=["cents", "sale"]).collect()


def totals(path: Path) -> pl.DataFrame:
    """Recipe 3: group each file, then group the results. Return sums and counts, because means cannot be added."""
    return pl.scan_parquet(path).group_by("shop").agg(pl.sum("cents"), pl.len()).collect()


def check(recipe: str, result: pl.DataFrame, query: str, paths: list[Path]) -> None:
    duckdb.read_parquet([str(path) for path in paths]).create_view("sales")
    expected = duckdb.execute(query).fetchall()
    if sorted(result.rows()) != sorted(expected):
        raise SystemExit(f"{recipe}: THE RESULT IS WRONG")
    print(f"{recipe}: {len(result)} rows from {sum(path.stat().st_size for path in paths) // 10**6} MB, same as DuckDB")


async def main(folder: Path) -> None:
    async with ringcast.Node(discovery=[]) as node:
        paths = await node.map(partial(generate, folder), range(FILES))

        refunds = await node.map(extract_refunds, paths)
        best = await node.tasks(slots=node.executor().slots).submit(best_sales, paths)  # all cores of the one node
        shops = pl.concat(await node.map(totals, paths)).group_by("shop").sum()

    check("each file", pl.read_parquet(refunds), "from sales where cents < 0", paths)
    check("one large task", best, "from sales where shop = 7 order by cents desc, sale desc limit 10", paths)
    check("partial groups", shops, "select shop, sum(cents), count(*) from sales group by shop", paths)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        ringcast.run(main(Path(temporary)))
