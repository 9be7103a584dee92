"""Deterministic simulation: real nodes in virtual time, on simulated machines and networks. See `Simulation`."""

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
