"""The table of states with nested records."""

from benchmarks import state
from benchmarks.harness.comparison import comparison_table
from benchmarks.servers import postgresql_server


async def table(is_quick: bool) -> str:
    with postgresql_server() as server:
        parts = ("local", "saved", "view", "remote")
        return comparison_table(await state.measure(server, parts, 0.1 if is_quick else 1, is_cpu=False))
