"""`ClusterObserver`: asks all members for their reports, and remembers enough of earlier ones to compute rates."""

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Mapping

from ringcast._timing.clock import monotonic

from ..durable.workflows.history.selector import RunSelector
from ..durable.workflows.history.status import RunStatus
from .attention import RECENT
from .cluster import ReportSource, ask_all
from .errors import NoAnswerError
from .overview import Overview, build_overview
from .rates import Load
from .run_search import Row, RunSearch
from .runs import next_commands
from .shapes import MemberRow, NodeReport
from .shared_result import SharedResult
from .why import Why, explain
from .wording import clipped

RATE_SPAN = 3.0
"""Rates cover at least this many seconds, once the observer has watched for that long."""
HISTORY = 60
RUNS_LISTED = 20
ARGUMENTS_KEPT = 200
SEARCH_SECONDS = 1.0
"""After this time, a search returns what it has. So no number of runs makes a request time out."""
STEP_ERRORS_KEPT = 10.0
"""Seconds for which the errors of the steps of listed runs are not read again."""

_CONDITIONS = ("error", "group", "handler", "dead_lettered")
"""The fields of a query that take a `RunSelector`."""


class ClusterObserver:
    """A view of a cluster: `Reports.observer` inside a node, ``ClusterObserver(inquiry)`` in a command."""

    def __init__(self, cluster: ReportSource, *, shows_values: bool = False) -> None:
        """With `shows_values`, the description of a run has its arguments, results and tracebacks."""
        self._shows_values = shows_values
        self._cluster = cluster
        self._overview = SharedResult(self._build)
        self._earlier: dict[tuple[str, int], deque[NodeReport]] = {}
        self._seen: dict[str, tuple[MemberRow, float]] = {}
        self._totals: deque[dict[str, float]] = deque(maxlen=HISTORY)
        self._looked = monotonic()
        self._arguments: dict[str, str | None] = {}
        """The arguments of recently listed runs, by unique id."""
        self._step_errors: dict[str, tuple[float, str | None]] = {}
        """The same for the errors of their steps, each after the monotonic time at which it was read."""

    async def overview(self) -> Overview:
        """Return the overview, which callers share and must not change. The first one has no rates yet.

        Raises:
            NoAnswerError: If no node provides the list of members.
        """
        return await self._overview()

    async def why(self, name: str) -> Why:
        return await explain(self._cluster, name)

    async def runs(self, query: Mapping[str, str]) -> Mapping[str, object]:
        """Return the run of a ``class``, ``row`` and ``unique_id``, or else a page of runs.

        A page can be limited by any of ``class``, ``status``, ``id`` and `_CONDITIONS`. It begins ``after`` a place.
        An ``id`` that no run has is taken for the start of one.
        If the answer ``is_unfinished``, the search has run out of time, and can be continued behind its ``after``.
        """
        search = RunSearch(self._cluster, is_loose=True)
        if "unique_id" in query:
            run = {name: query.get(name, "") for name in ("class", "row", "unique_id", "node")}
            shown = await search.shown(run, values=self._shows_values)
            if not self._shows_values:  # A node of 0.12 sends the requests in any case. Until 0.14.
                shown["approvals"] = [approval | {"request": None} for approval in shown.get("approvals", ())]
            return shown | {"commands": list(next_commands(shown))}
        hosts = await search.hosts()
        chosen = {name: member for name, member in hosts.items() if query.get("class") in (None, "", name)}
        status = query.get("status") or None
        has_conditions = any(map(query.get, _CONDITIONS))
        stopped_at = None
        id = query.get("id", "")
        if id and (matches := await search.all_with_id(chosen, id)):
            if has_conditions:
                matches = await search.selected_among(chosen, _selector(query), matches)
            matches.sort(key=lambda row: row["place"])
            found = [
                row for row in matches if status in (None, row["status"]) and row["place"] > query.get("after", "")
            ]
        elif id or has_conditions:
            found, stopped_at = await search.newest_selected(
                chosen, _selector(query), query.get("after", ""), RUNS_LISTED + 1, SEARCH_SECONDS, id_start=id
            )
        else:
            found = await search.page(chosen, status, query.get("after"), RUNS_LISTED + 1)
        after = found[RUNS_LISTED - 1]["place"] if len(found) > RUNS_LISTED else stopped_at
        runs = found[:RUNS_LISTED]
        await self._add_step_errors(search, hosts, runs)
        if self._shows_values:
            await self._add_arguments(search, runs)
        return {"classes": list(hosts), "runs": runs, "after": after, "is_unfinished": stopped_at is not None}

    async def _add_step_errors(self, search: RunSearch, hosts: Mapping[str, MemberRow], runs: list[Row]) -> None:
        """Give waiting workflows the ``step_error`` that they retry. That takes their histories, so it is kept."""
        now = monotonic()
        known = {id: read for id, read in self._step_errors.items() if now - read[0] < STEP_ERRORS_KEPT}
        waiting = [
            run for run in runs if run["status"] == "waiting" and run.keys().isdisjoint(("attempt", "step_error"))
        ]
        unread = [run for run in waiting if run["unique_id"] not in known]
        known |= {run["unique_id"]: (now, None) for run in unread}
        with contextlib.suppress(NoAnswerError, TimeoutError):  # The list is useful without them.
            async with asyncio.timeout(SEARCH_SECONDS):
                with_any_error = await search.selected_among(hosts, RunSelector(["waiting"], error=""), unread)
                known |= {run["unique_id"]: (now, run.get("step_error")) for run in with_any_error}
        self._step_errors = known
        for run in waiting:
            _, error = known[run["unique_id"]]
            if error is not None:
                run["step_error"] = error

    async def _add_arguments(self, search: RunSearch, runs: list[Row]) -> None:
        """Give the runs that have an error their ``arguments``. Each takes a request, so the answers are kept."""
        in_trouble = [run for run in runs if run["error"] or run.get("attempt_error") or run["status"] == "blocked"]
        for run in in_trouble:
            if run["unique_id"] not in self._arguments:
                try:
                    arguments = (await search.shown(run, values=True)).get("arguments")
                except NoAnswerError:
                    return  # The list is useful without them, and its next refresh tries again.
                self._arguments[run["unique_id"]] = arguments and clipped(arguments)
            run["arguments"] = self._arguments[run["unique_id"]]
            if len(self._arguments) > ARGUMENTS_KEPT:
                del self._arguments[next(iter(self._arguments))]

    async def _build(self) -> Overview:
        answers = await ask_all(self._cluster, await self._cluster.roster(), NodeReport, "report")
        now = monotonic()
        if now - self._looked > RECENT:  # the nodes have stopped measuring meanwhile
            self._earlier.clear()
            self._totals.clear()
        self._looked = now
        has_rates = bool(self._earlier)
        incarnations = [(member["id"], member["started_ms"]) for member, _ in answers]
        self._earlier = {incarnation: self._earlier.get(incarnation, deque(maxlen=8)) for incarnation in incarnations}
        loads = [
            (member, answer if isinstance(answer, NoAnswerError) else _load(self._earlier[incarnation], answer))
            for incarnation, (member, answer) in zip(incarnations, answers, strict=True)
        ]
        overview = build_overview(loads, time.time(), self._gone(answers, now))
        if has_rates:
            self._totals.append(overview["totals"])
            overview["rate"] = [totals["rate"] for totals in self._totals]
            overview["waiting"] = [totals["waiting"] for totals in self._totals]
        return overview

    def _gone(self, answers: list[tuple[MemberRow, NodeReport | NoAnswerError]], now: float) -> list[MemberRow]:
        """Return the members that the nodes have lost recently, and those that this observer has seen disappear.

        No node remembers a member if all have been restarted since.
        """
        self._seen = {node: seen for node, seen in self._seen.items() if now - seen[1] < RECENT}
        self._seen |= {member["id"]: (member, now) for member, _ in answers}
        known = {node: member for node, (member, _) in self._seen.items() if not member["leaving"]}
        for _, answer in answers:
            if not isinstance(answer, NoAnswerError):
                known |= {member["id"]: member for member in answer.get("lost", ())}
        present = {member["id"] for member, _ in answers}
        return [member for node, member in known.items() if node not in present]


def _selector(query: Mapping[str, str]) -> RunSelector:
    """Return the selector for the page's filters. As the page changes nothing, an error matches retrying jobs too."""
    error = query.get("error") or None
    statuses = [query["status"]] if query.get("status") else []
    if error is not None and not statuses:
        statuses = [status.value for status in RunStatus if status is not RunStatus.DONE]  # Those have no error.
    return RunSelector(
        statuses,
        handler=query.get("handler") or None,
        group=query.get("group") or None,
        error=error,
        is_dead_lettered=bool(query.get("dead_lettered")),
        includes_attempts=error is not None and "waiting" in statuses,
    )


def _load(earlier: deque[NodeReport], report: NodeReport) -> Load:
    earlier.append(report)
    while len(earlier) > 2 and report["clock"] - earlier[1]["clock"] >= RATE_SPAN:
        earlier.popleft()
    return Load(earlier[0], report)
