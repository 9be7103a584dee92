"""What the modules of shop.py share: the step that is running, and two assertions."""

from __future__ import annotations

import asyncio
import os
import time
import traceback
from collections.abc import Awaitable, Callable
from typing import Any

DAY, LONG, PATIENCE = 86400, 90 * 365 * 86400, 60
STEP, STORE = os.environ["SHOP_STEP"], os.environ["SHOP_STORE"]  # not `sys.argv`, because jobs' processes import this too
READS, HAS_SQL = STEP == "read", STORE.startswith("postgresql")
if not READS:
    traceback.StackSummary.format_frame_summary = lambda _, frame, **options: f"  in {frame.name}\n"  # exceptions are stored


def same(found: object, expected: object, what: str) -> None:
    assert found == expected, f"{what}: expected {expected!r:.1500}, found {found!r:.1500}"


async def becomes(look: Callable[[], Any], expected: object, what: str) -> None:
    end, pause = time.monotonic() + PATIENCE, 0.02
    while (found := await value if isinstance(value := look(), Awaitable) else value) != expected and time.monotonic() < end:
        await asyncio.sleep(pause := min(2 * pause, 0.5))
    same(found, expected, what)
