"""Summarize each Parquet file of an S3 bucket on the cluster, and write the summaries back.

    pip install pyarrow fsspec
    python examples/s3_tasks.py 's3://shop/2026/*.parquet' s3://shop/totals

The files need the columns ``shop`` and ``cents``. Expect one line for each file written.

Tasks carry only paths. Each node has its own credentials (AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, a profile or a
role), AWS_REGION, and AWS_ENDPOINT_URL for a store other than Amazon's.
"""
# pyright: basic

import os
import sys
from functools import partial
from typing import Any

import ringcast


def bucket() -> Any:
    """Connect inside the task. A file system object as an argument would carry any keys that it was given."""
    from fsspec.implementations.arrow import ArrowFSWrapper
    from pyarrow.fs import S3FileSystem  # pyright: ignore[reportPrivateImportUsage]

    return ArrowFSWrapper(S3FileSystem(region=os.getenv("AWS_REGION"), endpoint_override=os.getenv("AWS_ENDPOINT_URL")))


def matching(pattern: str) -> list[str]:
    return sorted(bucket().glob(pattern.removeprefix("s3://")))


def summarize(target: str, path: str) -> str:
    """The result's name depends only on the input, so a task that runs twice replaces its own object."""
    from pyarrow import parquet

    files = bucket().fs
    result = f"{target.removeprefix('s3://').rstrip('/')}/{path.partition('/')[2]}"
    sales = parquet.read_table(path, columns=["shop", "cents"], filesystem=files)
    parquet.write_table(sales.group_by("shop").aggregate([("cents", "sum")]), result, filesystem=files)
    return f"s3://{result}"


async def summarize_all(node: ringcast.Node, pattern: str, target: str) -> list[str]:
    paths = await node.submit(matching, pattern)  # a task too, so a node that only submits needs no credentials
    return await node.tasks(retry_on=(OSError,)).map(partial(summarize, target), paths, progress="files")


async def main(pattern: str, target: str) -> None:
    async with ringcast.Node() as node:
        print("\n".join(await summarize_all(node, pattern, target)) or f"no file matches {pattern}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    ringcast.run(main(*sys.argv[1:]))
