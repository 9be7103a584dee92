"""Answers the requests of `ringcast queue`. Each does one page of work, and needs none of the application's classes.

    {"what": "queues"}                                    the counts of the queues that this node owns
    {"what": "failed items", "queue": name, "after": a}   a page of failed items, and the ``after`` of the next
    {"what": "retry items" | "drop items", "ids": […]}    the ids that were found, and how many were looked at
    {"what": "clear queue", "start": s}                   how many items were deleted, and the next ``start``

All but the first name the ``queue``, and whether it is ``durable``. Any member passes them on to the queue's owner.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from ....actors.shared import checked_name
from ...durable.rows.json_forms import plain
from .handles import QueueHandle, id_of

if TYPE_CHECKING:
    from ..shared import Shared

SHOWN_MAX = 100_000
"""Characters of an item's JSON above which only its beginning is shown, as text."""


async def answer(shared: Shared, request: dict[str, Any]) -> dict[str, Any]:
    """Carry out a request. An invalid one raises `KeyError`, `TypeError` or `ValueError`, and changes nothing."""
    if request["what"] == "queues":
        return {"queues": await shared.inventory.current()}
    queue = QueueHandle[Any](shared, checked_name("queue", request["queue"]), object, durable=request["durable"])
    match request:
        case {"what": "failed items", "after": str() as after} if after.isprintable():
            page, following = await queue._session().command("failed", after)
            items = [
                {"id": id, "tries": tries, "error": error, "item": _shown(queue._format.salvage(value))}
                for id, tries, value, error in page
            ]
            return {"count": len(items), "items": items, "after": following}
        case {"what": "retry items" | "drop items" as what, "ids": list()}:
            ids = [id_of(id) for id in request["ids"]]
            found, seen = await queue._session().operate(what.removesuffix(" items"), ids)
            return {"count": len(found), "found": found, "seen": seen}
        case {"what": "clear queue", "start": None | [str(), int()]}:
            count, start = await queue._session().operate("clear", "waiting", request["start"])
            return {"count": count, "start": start}
        case _:
            raise ValueError(
                f"{request!r:.200} is not a valid request about a queue: "
                "use the same version of ringcast for the command and the node"
            )


def _shown(item: object) -> str:
    """Return an item as JSON text, which may be nested deeper than a control message."""
    try:
        text = json.dumps(plain(item))
    except (RecursionError, ValueError) as error:
        return json.dumps(f"cannot be shown: {error}")
    return text if len(text) <= SHOWN_MAX else json.dumps(f"{text[:SHOWN_MAX]}…")
