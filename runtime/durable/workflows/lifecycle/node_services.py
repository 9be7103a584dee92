"""`NodeServices`: what the workflows of one actor need from their node. `NodeWorkflows` implements it."""

from typing import TYPE_CHECKING, Protocol

from .failed_runs import FailedRunsOfNode

if TYPE_CHECKING:
    from ...outbox.relay import OutboxRelay
    from ...reminders.alarms import Alarms
    from ..history.unsaved_steps import UnsavedSteps
    from ..run_queue.ended_jobs import EndedJobs
    from ..run_queue.node_queues import NodeRunQueues
    from .crash_suspects import CrashSuspects
    from .parent_wakeups import ParentWakeups
    from .retrying_steps import RetryingSteps


class NodeServices(FailedRunsOfNode, Protocol):
    """The parts that the workflows of all actors on a node share.

    Attributes:
        alarms: Calls functions at wall-clock times.
        relay: Activates actors, and remembers which runs have ended here without a crash.
        parents: Wakes the workflows that wait for a child.
        run_queues: Reaches the queues behind ``concurrency=``.
        ended_jobs: Counts the runs of those queues that end here.
        crash_suspects: Resumes the runs that have shared several crashes one at a time.
        unsaved_steps: The results that steps could not save.
        retrying: The steps that have failed, and have tries left.
        warned: The class and the topic of each warning that is logged only once, and has been.
        replays: Whether a test has asked for each run to be evicted and replayed after each step.
    """

    alarms: Alarms
    relay: OutboxRelay
    parents: ParentWakeups
    run_queues: NodeRunQueues
    ended_jobs: EndedJobs
    crash_suspects: CrashSuspects
    unsaved_steps: UnsavedSteps
    retrying: RetryingSteps
    warned: set[tuple[str, str]]
    replays: bool
