"""Deterministic simulation: real nodes in virtual time, on simulated machines and networks. See `Simulation`."""

from .machine import Machine, Process, ProcessGone
from .network import Network, Quality
from .simulation import Simulation, SimulationObserver, simulate
from .world import Stalled, World

__all__ = [
    "Machine",
    "Network",
    "Process",
    "ProcessGone",
    "Quality",
    "Simulation",
    "SimulationObserver",
    "Stalled",
    "World",
    "simulate",
]
