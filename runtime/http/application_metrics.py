"""The metrics that the application has registered with prometheus-client, in a form that workers can exchange."""

from collections.abc import Iterable, Mapping
from typing import TypedDict

from prometheus_client import REGISTRY, Metric

from ringcast.logger import get_logger

_BUILT_IN = ("python_gc_", "python_info")


class Sample(TypedDict):
    """One value. It is text, because it may be negative or not a number."""

    name: str
    labels: dict[str, str]
    value: str


class Family(TypedDict):
    """One metric with its samples."""

    name: str
    help: str
    type: str
    samples: list[Sample]


def application_families() -> list[Family]:
    """Return the metrics of the default registry. This runs the application's collectors, which may block."""
    try:
        return [
            {
                "name": metric.name,
                "help": metric.documentation,
                "type": metric.type,
                "samples": [
                    {"name": one.name, "labels": dict(one.labels), "value": str(float(one.value))}
                    for one in metric.samples
                ],
            }
            for metric in REGISTRY.collect()
            if not metric.name.startswith(_BUILT_IN)
        ]
    except Exception as error:  # the node's own metrics must still be served
        get_logger("ringcast").warning("the application's metrics cannot be collected", exc_info=error)
        return []


def merged(nodes: Mapping[str, list[Family]]) -> Iterable[Metric]:
    """Return one metric for each name, with the label ``node`` on each sample."""
    metrics: dict[str, Metric] = {}
    for node, families in nodes.items():
        for family in families:
            if (metric := metrics.get(family["name"])) is None:
                metric = metrics[family["name"]] = Metric(family["name"], family["help"], family["type"])
            for one in family["samples"]:
                labels = {"exported_node" if name == "node" else name: value for name, value in one["labels"].items()}
                metric.add_sample(one["name"], {**labels, "node": node}, float(one["value"]))
    return metrics.values()
