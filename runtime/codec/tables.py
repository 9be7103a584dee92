"""Pickle reductions for tasks' tables, whose own pickles copy too much. A library is imported only if it is in use."""

import importlib
from functools import partial
from typing import Any

from .buffers import OUT_OF_BAND

_VIEW_BYTES = 16
"""The size of a string view, which Polars omits from its estimate."""


def reduce_table(table: Any) -> tuple[Any, ...] | None:
    """Return the reduction of a large Polars frame or of a slice of an Arrow table, and otherwise None."""
    match table.__class__.__name__, table.__class__.__module__:
        case "Table" | "RecordBatch" as kind, "pyarrow.lib" if table.get_total_buffer_size() > 2 * table.nbytes:
            arrow = importlib.import_module("pyarrow")  # a slice's own pickle contains the whole table
            sink = arrow.BufferOutputStream()
            with arrow.ipc.new_stream(sink, table.schema) as writer:
                writer.write(table)
            return _read_stream, (sink.getvalue(), kind)
        case _:
            return _reduce_frame(table)


def _reduce_frame(frame: Any) -> tuple[Any, ...] | None:
    """Return the reduction of a large Polars frame to Arrow, whose buffers need no copy, and otherwise None."""
    if (frame.__class__.__name__, frame.__class__.__module__) != ("DataFrame", "polars.dataframe.frame"):
        return None
    polars = importlib.import_module("polars")
    size = frame.estimated_size()
    if size < OUT_OF_BAND or polars.Object in frame.dtypes or "" in frame.columns:  # `from_arrow` renames ""
        return None
    try:
        table = frame.to_arrow(compat_level=polars.CompatLevel.newest())
    except Exception:  # pyarrow is not installed, or lacks a column's type
        return None
    is_slice = table.get_total_buffer_size() > 2 * size + _VIEW_BYTES * frame.height * frame.width
    return None if is_slice else (partial(polars.from_arrow, rechunk=False), (table,))


def _read_stream(buffer: object, kind: str) -> object:
    reader = importlib.import_module("pyarrow").ipc.open_stream(buffer)
    return reader.read_all() if kind == "Table" else reader.read_next_batch()
