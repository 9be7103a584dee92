"""The catalogue of metrics, and a prometheus-client collector for the series of several nodes.

No label contains a key, an address or an error message. Queues and task functions are named, up to 50 of each; topics
and locks are aggregated. The 50 classes with the most messages have their own `actor_class`; the rest are `other`, and
classes sent by value are `by value`. There are at most 200 pairs of class and method. Ended jobs are counted for a
node's 50 busiest job queues, and the rest as `other`.

Values can be a second old, and while the loop is blocked a scrape repeats the last ones. Durations other than those of
jobs are measured only for 65 s after a scrape, and those of busy handlers are sampled. A worker that takes over 0.5 s
is omitted, and counted in `scrape_missing`.
"""

from collections.abc import Iterable, Mapping
from itertools import accumulate

from prometheus_client import CollectorRegistry, Metric, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ..durable.workflows.run_queue.ended_jobs import DURATION_BUCKETS
from ..reports.shapes import BUCKETS
from .application_metrics import Family, merged
from .series import Series

METRICS = {
    "node_info": "Always 1. The labels give the node's version and cluster.",
    "ready": "1 if the node can serve calls and is not leaving.",
    "members": "Members in the node's view, by state.",
    "view_number": "The number of the node's view. Members that agree have the same.",
    "lease_remaining_seconds": "Time until the node stops serving unless its lease is renewed.",
    "fences_total": "Times that the node lost its lease.",
    "takeovers_total": "Times that the node took the cluster's row in the store from members that had fallen silent.",
    "row_requests_failed_total": "Requests for the cluster's row that the store has failed or not answered in time.",
    "event_loop_stall_seconds_max": "The longest stall of the actors' event loop in the last minute.",
    "cpu_throttled_ratio": "The fraction of the last minute in which the CPU limit of the node's cgroup was reached.",
    "handler_duration_seconds": "Duration of handlers, including their waits. Sampled.",
    "call_duration_seconds": "Duration of asks at the caller, including queue and network. Sampled.",
    "turn_running_seconds_max": "The age of the oldest running turn.",
    "mailbox_messages": "Messages that wait in all mailboxes.",
    "mailbox_messages_max": "Messages that wait in the longest mailbox.",
    "calls_pending": "Asks from this node that have no reply yet.",
    "peers_held": "Nodes that this node has asked to pause sending.",
    "in_flight_bytes": "Size of the messages from other nodes that are not handled yet.",
    "actors": "Active actors.",
    "turns_total": "Messages handled.",
    "handler_loop_seconds_total": "Time that handlers spent on the event loop, without their waits. Sampled.",
    "handler_errors_total": "Turns whose handler raised an exception, also one that its caller expects.",
    "actor_failures_total": "Failures of actors.",
    "actor_limit_deactivations_total": "Deactivations of actors because their class was at its limit, max_active.",
    "actor_restarts_total": "Restarts of actors, by reason.",
    "actors_without_node": "Spawned actors that no member can run.",
    "call_errors_total": "Calls from this node that failed in the runtime, by error class.",
    "dead_letters_total": "Told messages that were dropped.",
    "store_save_duration_seconds": "Duration of saves of durable state. Sampled.",
    "store_errors_total": "Store operations that failed.",
    "store_connections_held_back_total": "Times that a busy node left PostgreSQL's last free connections to others.",
    "store_conflicts_total": "Saves that the store refused because another activation had taken over.",
    "states_expired_total": "States that were deleted because their expire_after had passed.",
    "findings": "What `ringcast status` reports about this node and its actors, by rule.",
    "sent_messages": "Messages that durable actors have sent with their state, and that wait or are dead-lettered.",
    "sent_messages_delivered_total": "Messages that durable actors have sent with their state, and that have arrived.",
    "enqueued_messages": "Messages that applications have sent in their own transactions, and that wait.",
    "enqueued_oldest_seconds": "For how long the oldest of those has waited.",
    "run_queue_running": "Runs that hold a slot of a handler with concurrency=, for the queues that this node owns.",
    "run_queue_blocked": "Blocked jobs, and runs that hold a slot but are blocked or cannot be started.",
    "run_queue_retrying": "Jobs that wait for another attempt after a failed one, for the queues that this node owns.",
    "run_queue_ended_total": "Jobs and runs of the queue that have ended on this node, by status.",
    "run_queue_duration_seconds": "Duration of the last attempt of those jobs, or of all steps of a workflow.",
    "run_queue_paused": "1 if an operator has paused the queue, and otherwise 0.",
    "run_queue_failed": "Failed runs of the queue that wait for an operator, among the actors that this node owns.",
    "run_queue_queued": "Runs that wait for a slot.",
    "run_queue_oldest_wait_seconds": "For how long the oldest queued run has waited for a slot.",
    "queue_items": "Items of the work queues that this node owns, by queue and state.",
    "tasks": "Tasks that wait or run, by function and state.",
    "device_size": "The declared size of a device.",
    "device_free": "The units of a device that nobody on its machine holds.",
    "device_waiters": "Actors and functions on the device's machine that wait, and could use it.",
    "device_oldest_wait_seconds": "For how long a function of tasks or jobs has waited for a device on this node.",
    "tasks_without_node": "Tasks of this submitter that no member can run.",
    "tasks_without_node_oldest_seconds": "For how long the oldest of those has waited.",
    "map_items_left": "Items without a result of this node's maps that have a length, by function.",
    "topic_subscribers": "Subscribers of topics.",
    "topic_events_unread": "Events that subscribers have not read yet.",
    "topic_events_missed": "Events that present subscribers have missed, because they fell too far behind.",
    "locks_held": "Locks and places of semaphores that are held.",
    "lock_waiters": "Callers that wait for a lock or a semaphore.",
    "list_followers": "Readers on this node that follow a stored list.",
    "presence_entries": "Entries that this node has in presences.",
    "presence_subscribers": "Subscribers of presences on this node.",
    "presence_changes_unsent": "Changes to this node's entries that the owners of their presences have not taken yet.",
    "gateway_responses_total": "Responses of the HTTP gateway, by status. An event stream counts as 200.",
    "scrape_missing": "Workers on this port that gave no fresh report for this scrape.",
}
"""The help text of each metric, by its name without the prefix. The name's ending determines the type."""

_OWN_BUCKETS = {"ringcast_run_queue_duration_seconds": DURATION_BUCKETS}
"""The histograms that do not use `BUCKETS`."""
_PROCESS = ProcessCollector(registry=None)
_HELP = {f"ringcast_{name}": text for name, text in METRICS.items()} | {
    sample.name: metric.documentation for metric in _PROCESS.collect() for sample in metric.samples
}


def process_series() -> list[Series]:
    """Return the memory, CPU time and open files of this process. Empty except on Linux."""
    samples = [sample for metric in _PROCESS.collect() for sample in metric.samples]
    return [{"name": sample.name, "labels": {}, "values": [float(sample.value)]} for sample in samples]


def render(
    nodes: Mapping[str, list[Series]], accept: str, application: Mapping[str, list[Family]] | None = None
) -> tuple[bytes, str]:
    """Return the metrics of each node in the format that the ``Accept`` header asks for, and its content type."""
    registry = CollectorRegistry()
    registry.register(_Scraped(nodes, application or {}))
    encode, content_type = choose_encoder(accept)
    return encode(registry), content_type


class _Scraped(Collector):
    def __init__(self, nodes: Mapping[str, list[Series]], application: Mapping[str, list[Family]]) -> None:
        self._nodes = nodes
        self._application = application

    def collect(self) -> Iterable[Metric]:
        metrics = {name: Metric(name.removesuffix("_total"), text, _type(name)) for name, text in _HELP.items()}
        for node, found in self._nodes.items():
            for one in found:
                if one["name"] in metrics:  # a worker of a later version may know more
                    _add(metrics[one["name"]], one["name"], {**one["labels"], "node": node}, one["values"])
        own = {metric.name for metric in metrics.values()}  # the default registry has the process's metrics too
        return [*metrics.values(), *(metric for metric in merged(self._application) if metric.name not in own)]


def _type(name: str) -> str:
    return "counter" if name.endswith("_total") else "histogram" if name.endswith("_duration_seconds") else "gauge"


def _add(metric: Metric, name: str, labels: dict[str, str], values: list[float]) -> None:
    bounds = (*_OWN_BUCKETS.get(name, BUCKETS), "+Inf")
    if metric.type != "histogram" and len(values) == 1:
        metric.add_sample(name, labels, values[0])
    elif metric.type == "histogram" and len(values) == len(bounds) + 1:
        counts = [round(count, 0) for count in accumulate(values[:-1])]
        for bound, count in zip(bounds, counts, strict=True):
            metric.add_sample(f"{name}_bucket", {**labels, "le": str(bound)}, count)
        metric.add_sample(f"{name}_count", labels, counts[-1])
        metric.add_sample(f"{name}_sum", labels, values[-1])
