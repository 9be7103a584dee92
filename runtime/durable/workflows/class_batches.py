"""Lists and searches the runs of several classes in one request, because each job function is a class of its own.

A request has the fields that `OperatorRequests.listed` takes, and names ``classes`` instead of one ``class``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from ringcast._timing.clock import monotonic

from .handles.listing import PAGE
from .operator_requests import Answer, OperatorRequests

SEARCH_SECONDS = 0.2
"""After this time, a search begins no further class. Its answer must arrive within the timeout of one request."""


async def list_batch(classes: Sequence[OperatorRequests], request: Mapping[str, Any]) -> Answer:
    """Return the newest ``runs`` of all classes together, or those of the job whose id is ``job``.

    A search returns ``pages`` instead: the first answer of each class, for as many classes as fit, and at least one.
    """
    if "job" in request:
        return {"runs": await OperatorRequests.find_job(classes, str(request["job"]))}
    if "limit" in request:
        return {"runs": await OperatorRequests.newest_of(classes, request)}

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
