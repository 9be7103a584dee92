"""`LogReader`: reads the recent lines of all members, and puts them in the order of time.

It asks each member for what follows its last answer, so a reader that stops costs the members nothing. The lines of a
member whose clock is off get the times of this machine's clock.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple, cast

from ringcast._timing.clock import monotonic, unix_time
from ringcast.security.audit import operator

from ...discovery.host_name import clean_host, with_host
from ..logs.recent import LogPage, LogRow
from ..reports.errors import NoAnswerError, RefusedError
from ..reports.shapes import MemberRow
from ..reports.validation import validator
from ..reports.wording import counted, duration
from .inquiry import Inquiry

FOLLOW_SECONDS = 0.5
"""How often a member is asked for new lines."""

ROSTER_SECONDS = 1.0
"""How often the cluster is asked for its members."""

NOTICED_SKEW = 1.0
"""From this many seconds on, the user is told of a member's clock."""

PAGES_MAX = 32
"""More than a whole log has. A faulty member could offer pages for ever."""

_YEARS = 365 * 86_400


class TimedRow(NamedTuple):
    """A member's entry, with its Unix time on this machine's clock, and the host that it has come from."""

    time: float
    host: str
    row: LogRow


@dataclass(slots=True)
class _Position:
    """How far one member's log has been read; see `LogPage`.

    Attributes:
        skew: The seconds by which its clock is ahead.
        is_silent: Whether its last request has failed.
    """

    began: float | None = None
    after: int = 0
    skew: float = 0.0
    is_silent: bool = False
    reading: asyncio.Task[None] | None = None


class LogReader:
    """The state of one ``ringcast logs``.

    Attributes:
        is_complete: Whether every member has answered so far.
    """

    def __init__(
        self, inquiry: Inquiry, notify: Callable[[str], None], *, level: int, age: float | None, runs: Collection[str]
    ) -> None:
        """Select lines as `RecentLog.read` does. `notify` tells the user what is missing."""
        self.is_complete = True
        self._inquiry = inquiry
        self._notify = notify
        self._level = level
        self._since = None if age is None else monotonic() - age
        self._runs = list(runs)
        self._members: list[MemberRow] = []
        self._hosts: dict[str, str] = {}
        self._positions: dict[str, _Position] = {}
        self._unshown: list[TimedRow] = []

    async def read(self) -> list[TimedRow]:
        """Return what the members have now. Raise `NoAnswerError` if none can be found."""
        await self._find_members()
        await asyncio.gather(*self._begin_reading())
        return self._take(before=float("inf"))

    async def follow(self) -> AsyncGenerator[list[TimedRow]]:
        """Yield the same, and then the new lines for ever. A member that is slow to answer holds up no other."""
        await self._find_members()
        watching = asyncio.create_task(self._watch_members())
        patience = None
        try:
            while True:
                next_round = monotonic() + FOLLOW_SECONDS
                began = unix_time()
                if readings := self._begin_reading():
                    done, _ = await asyncio.wait(readings, timeout=patience)
                    for reading in done:
                        reading.result()
                # A member that has answered first may have written a line before the latest ones of the others.
                yield self._take(before=began)
                patience = FOLLOW_SECONDS
                await asyncio.sleep(next_round - monotonic())
        finally:
            watching.cancel()

    def _take(self, *, before: float) -> list[TimedRow]:
        rows = sorted(self._unshown, key=lambda row: row.time)
        now = unix_time()  # A time in the future is from before this machine's clock was set back.
        self._unshown = [row for row in rows if before <= row.time <= now]
        return [row for row in rows if not before <= row.time <= now]

    async def _find_members(self) -> None:
        members = await self._inquiry.roster()
        present = {member["id"] for member in members}
        for member in self._members:
            if member["id"] not in present:
                self._notify(f"{self._name_of(member)} is no longer a member")
        self._members = members
        self._hosts |= {member["id"]: clean_host(member["host"]) for member in members if "host" in member}

    async def _watch_members(self) -> None:
        is_lost = False
        while True:
            await asyncio.sleep(ROSTER_SECONDS)
            try:
                await self._find_members()
                is_lost = False
            except NoAnswerError:
                if not is_lost:
                    self._notify("no member answers; waiting for the cluster to return")
                is_lost = True

    def _begin_reading(self) -> list[asyncio.Task[None]]:
        """Ask each member that is not being asked already."""
        readings: list[asyncio.Task[None]] = []
        for member in self._members:
            position = self._positions.setdefault(member["id"], _Position())
            if position.reading is None or position.reading.done():
                position.reading = asyncio.create_task(self._read_member(member, position))
                readings.append(position.reading)
        return readings

    async def _read_member(self, member: MemberRow, position: _Position) -> None:
        name = self._name_of(member)
        skew_before = position.skew
        pages: list[LogPage] = []
        try:
            # Only up to the end that it had at first, because it may write faster than it is read.
            while not pages or (position.after < pages[0]["end"] and len(pages) < PAGES_MAX):
                pages.append(await self._next_page(member, position))
        except NoAnswerError as error:
            self.is_complete = False
            if not position.is_silent:
                self._notify(f"{name} {_reason_of(error)}")
            position.is_silent = True
        else:
            if position.is_silent:
                self._notify(f"{name} answers again")
            position.is_silent = False

        if dropped := sum(page["dropped"] for page in pages):
            self._notify(f"{name} has dropped {counted(dropped, 'line')}")
        if abs(position.skew - skew_before) >= NOTICED_SKEW and abs(position.skew) >= NOTICED_SKEW:
            way = "ahead" if position.skew > 0 else "behind"
            self._notify(f"{name} has a clock that is {duration(abs(position.skew))} {way}; its times are corrected")
        for page in pages:
            booted_at = page["unix_time"] - page["now"] - position.skew
            for row in page["rows"]:
                self._unshown.append(TimedRow(booted_at + row["at"], self._hosts.get(row["node"], ""), row))

    async def _next_page(self, member: MemberRow, position: _Position) -> LogPage:
        request: dict[str, object] = {
            "began": position.began,
            "after": position.after,
            "level": self._level,
            "age": None if self._since is None else monotonic() - self._since,
            "runs": self._runs,
        }
        if position.began is None:
            request["by"] = operator()
        asked_at = unix_time()
        answer = await self._inquiry.request(member, "logs", request)
        answered_at = unix_time()
        page = cast("LogPage", answer)
        if not validator(LogPage)(answer) or not all(
            0 <= page["now"] - row["at"] < 30 * _YEARS for row in page["rows"]
        ):
            raise NoAnswerError("its reply is not valid for a ringcast node")

        position.began = page["began"]
        position.after = page["after"]
        # A clock that may be right is left alone, because the estimate is only as good as the network is fast.
        if not asked_at <= page["unix_time"] - position.skew <= answered_at:
            position.skew = page["unix_time"] - answered_at
        return page

    def _name_of(self, member: MemberRow) -> str:
        return f"node {with_host(member['id'], member.get('host'))} ({member['address']})"


def _reason_of(error: NoAnswerError) -> str:
    return f"{'refuses' if isinstance(error, RefusedError) else 'does not answer'}: {error}"
