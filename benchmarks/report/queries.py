"""The table of indexes and SQL views."""

from benchmarks import indexes, sql_views
from benchmarks.harness.comparison import comparison_table
from benchmarks.servers import postgresql_server


async def table(is_quick: bool) -> str:
    divisor = 20 if is_quick else 1
    with postgresql_server() as large, postgresql_server() as small:
        comparisons = await indexes.measure(large.address, small.address, 20_000 // divisor)
    with postgresql_server() as server:
        comparisons += await sql_views.measure(server.address, 100_000 // divisor, 1_000_000 // divisor, 0)
    return comparison_table(comparisons)
