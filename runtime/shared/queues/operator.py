"""Answers the requests of `ringcast queue`. Each does one page of work, and needs none of the application's classes.

    {"what": "queues"}                                    the counts of the queues that this node owns
    {"what": "failed items", "queue": name, "after": a}   a page of failed items, and the ``after`` of the next
    {"what": "retry items" | "drop items", "ids": […]}    the ids that were found, and how many were looked at
    {"what": "clear queue", "start": s}                   how many items were deleted, and the next ``start``

All but the first name the ``queue``, and whether it is ``durable``. Any member passes them on to the queue's owner.
"""

import json
from typing import Any

from ....actors.shared import checked_name
from ...durable.rows.json_forms import plain
from ..shared import Shared
from .handles import QueueHandle, failed_item_id

SHOWN_MAX = 100_000
"""Characters of an item's JSON above which only its beginning is shown, as text."""


async def answer(shared: Shared, request: dict[str, Any]) -> dict[str, Any]:
    """Serve one request of the command ``ringcast queue``: list queues, or show, retry, drop or clear items.

    Each request does one page of work, and its answer tells the command where to continue. An invalid request raises
    `KeyError`, `TypeError` or `ValueError`, and changes nothing.
    """
    if request["what"] == "queues":
        return {"queues": await shared.inventory.fresh_report()}
    name = checked_name("queue", request["queue"])
    # The items' type is `object`, because this node may not have the application's classes.
    queue = QueueHandle[Any](shared, name, object, durable=request["durable"])
    match request:
        case {"what": "failed items", "after": str() as after} if after.isprintable():
            page, next_page = await queue._session().command("failed", after)
            items = [
                {"id": id, "tries": tries, "error": error, "item": _display_json(queue._format.salvage(value))}
                for id, tries, value, error in page
            ]
            return {"count": len(items), "items": items, "after": next_page}
        case {"what": "retry items" | "drop items" as what, "ids": list()}:
            ids = [failed_item_id(id) for id in request["ids"]]
            operation = what.removesuffix(" items")
            found_ids, processed_count = await queue._session().operate(operation, ids)
            return {"count": len(found_ids), "found": found_ids, "seen": processed_count}
        case {"what": "clear queue", "start": None | [str(), int()]}:
            count, next_page = await queue._session().operate("clear", "waiting", request["start"])
            return {"count": count, "start": next_page}
        case _:
            raise ValueError(
                f"{request!r:.200} is not a valid request about a queue: "
                "use the same version of ringcast for the command and the node"
            )


def _display_json(item: object) -> str:
    """Return a failed item as JSON text for the command to show. A very long one becomes a truncated string.

    It is sent as text because an item may be nested more deeply than a reply to the command may be.
    """
    try:
        text = json.dumps(plain(item))
    except (RecursionError, ValueError) as error:
        return json.dumps(f"cannot be shown: {error}")
    if len(text) > SHOWN_MAX:
        return json.dumps(f"{text[:SHOWN_MAX]}…")
    return text
