"""The job as a plain function, for worker processes. Each process keeps one connection."""

import functools
import os
from typing import Any

import psycopg


@functools.cache
def _connection() -> Any:
    return psycopg.connect(os.environ["BENCHMARK_DATABASE"], autocommit=True)


def insert_row(number: int) -> None:
    _connection().execute("INSERT INTO entries VALUES (%s)", [number])
