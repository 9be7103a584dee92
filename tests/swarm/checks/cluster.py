"""Checks of the cluster as a whole: it comes to rest, leaves nothing behind, and has nothing to complain of."""

from __future__ import annotations

import re
from collections.abc import Iterator

from ringcast import NodeConfig

from ..record import record
from ..switches import HARSH, LASTING
from ..workload.ballast import ROWS
from ..workload.ends import WALK
from ..workload.operations import TIMEOUT
from ..workload.supervision import SHUTDOWN
from .promises import Violation

LEAVE = 25.0
"""Seconds for a leave. The workload's turns end well before, apart from a relay's, and `drain_timeout` does not."""

DRAIN_TIMEOUT = NodeConfig().drain_timeout
BUSY_PEERS = 10.0
WITHOUT_MAJORITY = 12.0
"""The seconds that each of these may add to a leave."""

SEARCHES_PER_ERASURE = 2

PLANNED = re.compile("Planned|too many restarts|GeneratorExit|hang_as_planned ran for longer|hosts swarm.Nowhere")
OF_DEPLOYMENTS = re.compile(r"a run cannot go on actor='swarm.Voyage|swarm.Shelf\d.* does not load")
"""Refusals that have checks of their own."""
OF_THE_STORE = re.compile("StoreError|StaleActivation|VersionConflict")
CUT_OFF = re.compile(
    r"process of (Sensor .*|Device .*|\S+:Apart\S+) was stopped: node \w+ (has lost its lease|was declared lost)"
)
OF_THE_DISK = re.compile("(votes|checkpoints) cannot be written.*Read-only file system")
TIMED_OUT = re.compile("on_stop failed .*/extra.* exc_info='TimeoutError'")
SPAWN_TIMED_OUT = re.compile(r"actor could not be started .*CallTimeout: \S+ was not started within \S+ s: node (\w+)")


def rest() -> Iterator[Violation]:
    for (process, activity), count in record.unfinished.items():
        if count and process not in record.gone:
            yield Violation(f"never-ends:{activity}", f"{count} on {process}")
    for what in record.survey.unanswered:
        yield Violation("no-answer", what)
    for what in record.silent_keys:
        yield Violation("ready-but-silent", what)
    if not record.ready_nodes_asked and not record.on.isdisjoint(LASTING):
        yield Violation("ready-but-silent:none-ready", "no node was ready while the fault lasted")
    for what in record.survey.slowed:
        yield Violation("credit-leak", what)
    for gauge, value in record.survey.gauges.items():
        if value:
            yield Violation(f"gauge:{gauge.partition(' ')[0]}", f"{gauge} is {value}")
    for process, began in record.leaving.items():
        if record.gone[process] > _end_of_leave(process, began):
            yield Violation("slow-leave", f"{process} from {began:.3f} to {record.gone[process]:.3f}")


def _end_of_leave(process: str, began: float) -> float:
    """Return the time by which a node must have left. A relay's turn makes many calls, and may need the whole drain."""
    turns_ended = min(record.relayed_until.get(process, began), began + DRAIN_TIMEOUT)
    extra = BUSY_PEERS + (WITHOUT_MAJORITY if record.was_harsh else 0.0)
    return max(began + LEAVE, turns_ended + extra)


def chores() -> Iterator[Violation]:
    """Check that the ballast is read only by searches that have no better lead: after a walk, and for an erasure."""
    starts = sum(node.starts for node in record.cluster.nodes)
    walks = starts * (1 + (record.now / WALK if "ends" in record.on else 0))
    if (searches := record.ballast_reads / ROWS) > walks + SEARCHES_PER_ERASURE * len(record.erasures):
        yield Violation("chore-cost", f"each idle row was read {searches:.0f} times, in {walks:.0f} walks")


def scripts() -> Iterator[Violation]:
    nodes = [one.node for one in record.cluster.running]
    serving = [node for node in nodes if node._instance.has_declared_serving]
    served = {name for node in serving for name in node._membership.me.hosts}
    for node in nodes:
        for cell in () if node in serving else node._host.cells():
            if cell.spawn_state is None and cell.actor_class.name in served:
                yield Violation("script-hosts", f"{cell.name} is on {node.id}")


def _was_frozen_throughout(machine: str, now: float) -> bool:
    """Return whether a machine stood still for the time that an added child has to stop, which ends at `now`."""
    return all(record.was_frozen(machine, now - ago, now - ago) for ago in (0.01, SHUTDOWN / 2, SHUTDOWN - 0.1))


def _blames_a_faulty_node(text: str, now: float) -> bool:
    """Return whether a supervisor's start has failed for a spawn's timeout, which names a slow or half cut-off node.

    A node with one broken path stays a member for longer than a spawn waits for its replica of the row.
    """
    timeout = SPAWN_TIMED_OUT.search(text)
    if timeout is None:
        return False
    named = {entry.machine for entry in record.cluster.sim.log if entry.values.get("node") == timeout[1]}
    # The error is logged after the supervisor's other children have stopped, which a slow loop delays as well.
    if any(record.was_frozen(machine, now - 2 * TIMEOUT, now) for machine in named):
        return True
    cuts = (fault for fault in record.faults if fault.kind == "cut" and named & {fault.machine, fault.other})
    return any(cut.at <= now - TIMEOUT and now - TIMEOUT / 2 <= cut.at + cut.seconds for cut in cuts)


def errors() -> Iterator[Violation]:
    sim = record.cluster.sim
    for process, activity in record.outliving:
        yield Violation(f"outlives-node:{activity}", process)
    for where, error in record.surprises:
        yield Violation(f"surprise:{where.partition(' ')[0]}:{type(error).__name__}", f"{where}: {error!r}")
    for text in sim.errors:
        case = "left-behind" if "left behind" in text else text.strip().splitlines()[-1].partition(":")[0][-30:]
        yield Violation(f"uncaught:{case}", text[:200] + text[200:][-900:])
    may_fail_to_save = record.had("store", *HARSH)
    for entry in sim.log:
        if entry.level not in ("error", "critical"):
            continue
        text = str(entry)
        if TIMED_OUT.search(text) and _was_frozen_throughout(entry.machine, entry.now):
            continue
        if _blames_a_faulty_node(text, entry.now):
            continue
        if OF_THE_DISK.search(text) and record.had("disk"):
            continue
        if OF_DEPLOYMENTS.search(text):
            continue
        if CUT_OFF.search(text) and record.was_harsh:
            continue
        if not PLANNED.search(text) and not (may_fail_to_save and OF_THE_STORE.search(text)):
            yield Violation(f"error-logged:{entry.event[:40].replace(' ', '-')}", text)
