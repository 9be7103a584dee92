"""How large the application is. The nodes read the name of their size from a variable."""

from __future__ import annotations

from dataclasses import dataclass

VARIABLE = "LARGE_APPLICATION"

DONE_PER_JOB = 3
"""The runs of each job function that have succeeded. One more has failed."""

APPROVALS = 4
POOL_SIZE = 4
CUSTOMERS = 10
"""The distinct values in each class's index of customers."""


@dataclass(frozen=True, slots=True)
class ApplicationSize:
    """How many the application has of each thing.

    Attributes:
        backlog: The runs in the one long queue.
        shared: The number of pools, of topics and of work queues.
        departed: The nodes that have left.
    """

    name: str
    nodes: int
    jobs: int
    schedules: int
    classes: int
    rows: int
    children: int
    backlog: int
    shared: int
    departed: int

    @property
    def rows_per_class(self) -> int:
        return self.rows // self.classes

    @property
    def runs(self) -> int:
        return self.jobs * (DONE_PER_JOB + 1) + self.backlog + APPROVALS


# The small form still has more job functions than a node accepts connections, or than a report or a request lists.
SMALL = ApplicationSize(
    "small", nodes=2, jobs=60, schedules=10, classes=10, rows=1000, children=60, backlog=60, shared=3, departed=300
)
WHOLE = ApplicationSize(
    "whole",
    nodes=3,
    jobs=200,
    schedules=20,
    classes=50,
    rows=100_000,
    children=500,
    backlog=1000,
    shared=10,
    departed=3000,
)
SIZES = {size.name: size for size in (SMALL, WHOLE)}


def job_name(number: int) -> str:
    """Return a name that is as long as those in a Django project."""
    return f"shop.billing.tasks.send_invoice_{number:03}"


def class_name(number: int) -> str:
    return f"shop.customers.actors.Account{number:02}"
