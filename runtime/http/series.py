"""Turns a node's reports into a bounded number of time series whose counters never fall. Pure."""

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypedDict

from ..durable.workflows.run_queue.ended_jobs import END_STATUSES, QueueTally
from ..reports.attention import of_own_report
from ..reports.finding import OWN_RULES
from ..reports.rates import Load
from ..reports.run_queues import idle_queue, one_for_each_name
from ..reports.shapes import ClassReport, Histogram, NodeReport

CLASSES_MAX = 50
METHODS_MAX = 200
JOB_QUEUES_MAX = 50
OTHER = "other"
BY_VALUE = "by value"

CALL_ERRORS = ("CallTimeout", "Unreachable", "MailboxFull")
STATUSES = (200, 500, 502, 503, 504)
"""These series start at zero, because ``increase()`` misses the event with which a series first appears."""

Key = tuple[str, ...]
"""A metric's name, then the class and, for handlers, the method."""


class Series(TypedDict):
    """One value or, for a histogram, the count of each bucket and then the sum."""

    name: str
    labels: dict[str, str]
    values: list[float]


def series(name: str, *values: float, **labels: str) -> Series:
    """Return a series of the metric ``ringcast_<name>``."""
    return {"name": f"ringcast_{name}", "labels": labels, "values": [float(value) for value in values]}


def node_series(report: NodeReport, own_queues: Iterable[str] = ()) -> Iterator[Series]:
    """Yield the series that have no class. `own_queues` names the node's job queues, also the idle ones."""
    yield series("view_number", report["view"]["number"])
    yield series("lease_remaining_seconds", report["lease_seconds"])
    yield series("fences_total", report["fences"])
    yield series("takeovers_total", report["takeovers"])
    yield series("row_requests_failed_total", report["row_requests_failed"])
    yield series("calls_pending", report["calls_pending"])
    yield series("peers_held", report["peers_held"])
    yield series("in_flight_bytes", report["in_flight_bytes"])
    yield series("actors_without_node", report["actors_without_node"])
    without_node = report["tasks_without_node"]
    yield series("tasks_without_node", sum(tasks["count"] for tasks in without_node))
    yield series("tasks_without_node_oldest_seconds", max((tasks["age"] for tasks in without_node), default=0.0))
    yield series("cpu_throttled_ratio", report["cpu_throttled"])
    yield series("dead_letters_total", report["dead_total"])
    yield series("store_save_duration_seconds", *_flat(report["store"]["save_seconds"]))
    yield series("store_errors_total", report["store"]["errors"])
    yield series("store_conflicts_total", report["store"]["conflicts"])
    yield series("store_connections_held_back_total", report["store"]["connections_held_back"])
    yield series("states_expired_total", report["store"]["expired"])
    yield series("sent_messages", report["outbox"]["waiting"], state="waiting")
    yield series("sent_messages", report["outbox"]["put_aside"], state="put_aside")
    yield series("sent_messages_delivered_total", report["outbox"]["delivered"])
    yield series("enqueued_messages", report["outbox"]["enqueued"])
    yield series("enqueued_oldest_seconds", report["outbox"]["enqueued_seconds"])
    yield from _queue_series(report, own_queues)
    yield from _device_series(report)
    for state, count in report["members"].items():
        yield series("members", count, state=state)
    for reason, count in report["restarts"].items():
        yield series("actor_restarts_total", count, reason=reason)
    for error, count in {**dict.fromkeys(CALL_ERRORS, 0), **report["call_errors"]}.items():
        yield series("call_errors_total", count, error=error)


def _device_series(report: NodeReport) -> Iterator[Series]:
    """Yield the series of a node that has devices."""
    devices = report["devices"]
    for row in devices:
        yield series("device_size", row["size"], device=row["device"])
        yield series("device_free", row["free"], device=row["device"])
        yield series("device_waiters", len(row["waiting"]), device=row["device"])
    if devices:
        ages = [wait["age"] for wait in report["device_waits"]]
        yield series("device_oldest_wait_seconds", max(ages, default=0.0))


def _queue_series(report: NodeReport, own_queues: Iterable[str]) -> Iterator[Series]:
    """Yield the series of the queues that the node owns, and of those whose failed or waiting jobs it has."""
    blocked: Counter[str] = Counter()
    retrying: Counter[str] = Counter()
    # A report leaves out idle queues. But an autoscaler takes a missing series for a failure, and does not scale down.
    idle = [idle_queue(name, None) for name in own_queues]
    for queue in one_for_each_name([*idle, *report["run_queues"]]):
        yield series("run_queue_running", queue["running"], queue=queue["name"])
        yield series("run_queue_queued", queue["queued"], queue=queue["name"])
        yield series("run_queue_oldest_wait_seconds", queue["oldest_wait_seconds"], queue=queue["name"])
        yield series("run_queue_paused", int(queue.get("paused", False)), queue=queue["name"])
        blocked[queue["name"]] += queue["blocked"]
    for waiting in report["waiting_jobs"]:
        blocked[waiting["name"]] += waiting["blocked"]
        retrying[waiting["name"]] += waiting["retrying"]
    for name, count in blocked.items():
        yield series("run_queue_blocked", count, queue=name)
        yield series("run_queue_retrying", retrying[name], queue=name)
    for jobs in report["failed_jobs"]:
        yield series("run_queue_failed", jobs["failed"], queue=jobs["name"])


def finding_series(load: Load) -> Iterator[Series]:
    """Yield the number of findings of each rule, except ``blocked``: a blocked loop makes no report."""
    found = Counter(one["rule"] for one in of_own_report(load))
    return (series("findings", found[rule], rule=rule) for rule in OWN_RULES if rule != "blocked")


def usage_series(report: NodeReport) -> Iterator[Series]:
    """Yield the series of tasks and shared objects. Names of topics and locks often hold keys, so they are summed."""
    usage = report["usage"]
    for kind, metric, label in (("tasks", "tasks", "function"), ("queues", "queue_items", "queue")):
        totals: Counter[tuple[str, str]] = Counter()  # long names may be equal once they are clipped
        for one in usage.get(kind, ()):
            totals.update({(one["name"], state): count for state, count in one["counts"].items()})
        for (name, state), total in totals.items():
            if state == "items_left":  # not a state: it overlaps with the waiting and the running tasks
                yield series("map_items_left", total, function=name)
            else:
                yield series(metric, total, **{label: name}, state=state)
    for metric, kind, count in (
        ("topic_subscribers", "topics", "subscribers"),
        ("topic_events_unread", "topics", "buffered"),
        ("topic_events_missed", "topics", "missed"),
        ("locks_held", "locks", "held"),
        ("lock_waiters", "locks", "waiting"),
        ("list_followers", "followed_lists", "readers"),
        ("presence_entries", "presences", "entries"),
        ("presence_subscribers", "presences", "subscribers"),
        ("presence_changes_unsent", "presences", "unsent"),
    ):
        yield series(metric, sum(one["counts"].get(count, 0) for one in usage.get(kind, ())))


def response_series(responses: Mapping[int, int]) -> Iterator[Series]:
    """Yield the counts of a gateway's responses. Thread-safe."""
    for status, count in {**dict.fromkeys(STATUSES, 0), **responses}.items():
        yield series("gateway_responses_total", count, status=str(status))


class RelabelledCounters:
    """Counters of which only the busiest have a label of their own.

    The busiest change over time, so a plain sum over the rest could fall. Instead, each counter's increase since the
    last report is added to the label that it has now.
    """

    def __init__(self) -> None:
        self._reported: dict[Key, list[float]] = {}
        self._totals: dict[Key, list[float]] = {}

    def add(self, source: Key, target: Key, values: Sequence[float]) -> list[float]:
        """Take the present `values` of the counter `source`, and return those of the series `target`."""
        zeros = [0.0] * len(values)
        parts = zip(self._totals.get(target, zeros), values, self._reported.get(source, zeros), strict=True)
        self._totals[target] = [total + max(now - before, 0) for total, now, before in parts]
        self._reported[source] = list(values)
        return self._totals[target]


class EndedJobSeries:
    """The counts and durations of the jobs that have ended on one node."""

    def __init__(self) -> None:
        self._counters = RelabelledCounters()

    def update(self, tallies: Mapping[str, QueueTally], hosted: Iterable[str] = ()) -> list[Series]:
        """Return the series for the present tallies of the queues.

        The `hosted` queues start at zero. Prometheus takes a series' first value for no increase, so it would miss the
        first job after each restart, which may be the only one of a nightly function.
        """
        tallies = dict.fromkeys(hosted, QueueTally()) | dict(tallies)
        busiest = set(heapq.nlargest(JOB_QUEUES_MAX, tallies, key=lambda name: sum(tallies[name].by_status.values())))
        counts: dict[str, list[float]] = {}
        durations: dict[str, list[float]] = {}
        for name, tally in tallies.items():
            label = name if name in busiest else OTHER
            by_status = [tally.by_status[status] for status in END_STATUSES]
            histogram = [*tally.bucket_counts, tally.seconds]
            counts[label] = self._counters.add(("counts", name), ("counts", label), by_status)
            durations[label] = self._counters.add(("durations", name), ("durations", label), histogram)
        found = [series("run_queue_duration_seconds", *values, queue=label) for label, values in durations.items()]
        for label, values in counts.items():
            for status, count in zip(END_STATUSES, values, strict=True):
                found.append(series("run_queue_ended_total", count, queue=label, status=status))
        return found


class ClassSeries:
    """The series by class and method of one node."""

    def __init__(self) -> None:
        self._counters = RelabelledCounters()

    def update(self, classes: list[ClassReport]) -> list[Series]:
        """Return the series after the node's next report."""
        labels = _class_labels(classes)
        methods = _busiest_methods(classes, labels)
        current: dict[Key, list[float]] = {}
        for one in classes:
            name = one["name"]
            label = labels[one["name"]]
            for metric, values in _counters(one):
                current[metric, label] = self._counters.add((metric, name), (metric, label), values)
            for method, histogram in one["handlers"].items():
                key = "handler_duration_seconds", label, method if (label, method) in methods else OTHER
                current[key] = self._counters.add((key[0], name, method), key, _flat(histogram))
            for metric, value in _gauges(one):
                [before] = current.get((metric, label), [0.0])
                current[metric, label] = [max(before, value) if metric.endswith("_max") else before + value]
        return [
            series(metric, *values, **dict(zip(("actor_class", "method"), rest, strict=False)))
            for (metric, *rest), values in current.items()
        ]


def _class_labels(classes: list[ClassReport]) -> dict[str, str]:
    def messages(one: ClassReport) -> float:
        return one["turns"] + one["waiting"] + (sum(one["calls"]["counts"]) if one["calls"] else 0)

    busiest = heapq.nlargest(CLASSES_MAX, (one for one in classes if not one["by_value"]), key=messages)
    rest = {one["name"]: BY_VALUE if one["by_value"] else OTHER for one in classes}
    return rest | {one["name"]: one["name"] for one in busiest}


def _busiest_methods(classes: list[ClassReport], labels: dict[str, str]) -> set[tuple[str, str]]:
    turns = {
        (labels[one["name"]], method): sum(histogram["counts"])
        for one in classes
        for method, histogram in one["handlers"].items()
    }
    room = METHODS_MAX if len(turns) <= METHODS_MAX else METHODS_MAX - len(set(labels.values()))  # one `other` each
    return set(heapq.nlargest(room, turns, key=turns.__getitem__))


def _counters(one: ClassReport) -> Iterator[tuple[str, list[float]]]:
    yield "turns_total", [one["turns"]]
    yield "handler_loop_seconds_total", [one["loop_seconds"]]
    yield "actor_failures_total", [one["failures"]]
    yield "actor_limit_deactivations_total", [one["limit_deactivations"]]
    yield "handler_errors_total", [one["errors"]]
    if one["calls"] is not None:
        yield "call_duration_seconds", _flat(one["calls"])


def _gauges(one: ClassReport) -> Iterator[tuple[str, float]]:
    yield "actors", one["actors"]
    yield "mailbox_messages", one["waiting"]
    yield "mailbox_messages_max", one["waiting_max"]
    yield "turn_running_seconds_max", one["running_seconds_max"]


def _flat(histogram: Histogram) -> list[float]:
    return [*histogram["counts"], histogram["seconds"]]
