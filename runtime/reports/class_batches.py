"""Lists and searches the runs of several classes in one request, because each job function is a class of its own.

A request has the fields that `OperatorRequests.listed` takes, and names ``classes`` instead of one ``class``.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from ringcast._timing.clock import monotonic

from ..durable.workflows.handles.listing import PAGE
from ..durable.workflows.operator_requests import Answer, OperatorRequests, limit_in
from ..jobs.operator_requests import JobRequests

SEARCH_SECONDS = 0.2
"""After this time, a search begins no further class. Its answer must arrive within the timeout of one request."""


async def list_batch(classes: Sequence[OperatorRequests | JobRequests], request: Mapping[str, Any]) -> Answer:
    """Return the newest ``runs`` of all classes together, or those of the job whose id is ``job``.

    A search returns ``pages`` instead: the first answer of each class, for as many classes as fit, and at least one.
    """
    functions = [one for one in classes if isinstance(one, JobRequests)]
    if "job" in request:
        found_by_function = await asyncio.gather(*(one.with_id(str(request["job"])) for one in functions))
        return {"runs": [job for jobs in found_by_function for job in jobs]}
    if "limit" in request:
        runs = await JobRequests.newest_of(functions, request)
        if workflows := [one for one in classes if isinstance(one, OperatorRequests)]:
            runs += await OperatorRequests.newest_of(workflows, request)
        return {"runs": sorted(runs, key=lambda run: run["place"])[: limit_in(request)]}

    deadline = monotonic() + SEARCH_SECONDS
    pages: list[Answer] = []
    found = 0
    for of_class in classes:
        page = await of_class.listed(request)
        pages.append(page)
        found += len(page["runs"])
        if found >= PAGE or monotonic() >= deadline:
            break
    return {"pages": pages}
