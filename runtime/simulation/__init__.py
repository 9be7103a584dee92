"""Deterministic simulation: real nodes in virtual time, on simulated machines and networks. See `Simulation`.

Terms:

* The *world* runs the event loops of all *processes*. Each process is on a *machine*, which has its own drifting clock.
* *Virtual time* is the world's clock. It drives sleeps, timeouts and leases, and costs no real waiting.
* The *wall clock* is what `time.time` shows on a machine. Reminders, cron timers and workflow deadlines follow it.
* A *skip* lets days pass in a test by moving only the wall clocks. It *jumps* from one due time to the next, and at
  each such *stop* lets virtual time run until the nodes have done the work. See `skipping`.
* A node's *host* has its active actors, each in a *cell*, which holds the actor's mailbox and timers.
* An *observer* is told of the nodes' events. Those in `checks` verify invariants.
"""

from .machine import Machine, Process, ProcessGone
from .network import Network, Quality
from .simulation import Observer, Simulation, simulate
from .world import Stalled, World

__all__ = [
    "Machine",
    "Network",
    "Observer",
    "Process",
    "ProcessGone",
    "Quality",
    "Simulation",
    "Stalled",
    "World",
    "simulate",
]
