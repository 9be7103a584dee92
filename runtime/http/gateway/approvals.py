"""The approvals at the address of a run: ``GET ?approvals=true``, and ``POST ?approve=NAME`` or ``?deny=NAME``.

The name is in the query, because both it and the run's id may contain slashes. The run's actor decides which approvals
a user may reach, and who has answered.
"""

import json
import re
from collections.abc import Mapping
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from ....actors.approvals import APPROVAL_BYTES_MAX
from ....actors.run_handle import RunHandle
from ....actors.run_operations import RunVerb
from .bodies import as_utf8
from .json_types import JsonType
from .problems import Problem

_ANY = JsonType(Any)


def approval_operation(method: str, query: Mapping[str, str]) -> RunVerb | None:
    """Return the operation of a request that is about approvals, or None for any other request."""
    if method == "GET" and query.get("approvals", "false") != "false":
        return "approvals"
    if method != "POST":
        return None
    if "approve" in query and "deny" in query:
        raise Problem(422, "Give either `approve=` or `deny=`, with the name of the approval.")
    return "approve" if "approve" in query else "deny" if "deny" in query else None


async def respond(run: RunHandle[Any], operation: RunVerb, request: Request) -> Response:
    """List the approvals that the user may answer, or save an answer."""
    if operation == "approvals":
        shown = [
            {"name": one.name, "request": one.request, "asked": one.asked, "deadline": one.deadline}
            for one in await run.approvals()
        ]
        return Response(_ANY.write(shown), headers={"Cache-Control": "no-store"}, media_type="application/json")

    body = await request.body()
    if len(body) > APPROVAL_BYTES_MAX:
        raise Problem(413, f"The value of an answer may take {APPROVAL_BYTES_MAX:,} bytes.")
    try:
        value = json.loads(as_utf8(body).decode()) if body else None
    except ValueError, RecursionError:
        raise Problem(422, "The body is the value of the answer as JSON, or is empty.") from None
    asked = request.query_params.get("asked")
    if asked is not None and not re.fullmatch(r"[0-9]{1,20}(\.[0-9]{1,20})?", asked):
        raise Problem(422, "`asked=` takes the number that the list of approvals has under that name.")
    answer = run.approve if operation == "approve" else run.deny
    await answer(request.query_params[operation], value, asked=None if asked is None else float(asked))
    return Response(None, 204)
