"""Parameters of the membership protocol, with three presets: LOCAL, LAN and WAN.

The presets keep the ratios that SWIM and Lifeguard rely on. The probe timeout is well below the probe interval, and the
shortest suspicion lasts several intervals, so one lost datagram never gets a member declared dead.

References:
    Das, Gupta, Motivala. "SWIM". DSN 2002, sections 3 and 4.
    Dadgar, Phillips, Currey. "Lifeguard". 2017, section 5 (the figures).
"""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """A set of timing and size parameters for the membership protocol."""

    probe_interval: float
    """Each member probes one other per `probe_interval * health`. Seconds. Raising it
    slows detection in proportion; halving it doubles the idle traffic."""

    probe_timeout: float
    """A direct ping waits `probe_timeout * health` seconds before indirect probes and TCP are tried.

    It must be less than `probe_interval`. A higher value delays suspicion; too low a value causes unnecessary indirect
    probes.
    """

    indirect_checks: int
    """How many helpers are asked to ping a silent member. Count. Each costs four
    datagrams per failed probe and makes a false suspicion less likely."""

    suspicion_multiplier: int
    """Sets the minimum suspicion timeout: `min = multiplier * max(1, log10 n) * probe_interval`.

    The timeout falls to this minimum once `multiplier - 2` further members have confirmed the suspicion. A higher value
    gives a slow member more time to refute it, but delays the detection of every real failure.
    """

    suspicion_max_factor: int
    """Sets the timeout of an unconfirmed suspicion: `max = factor * min`.

    A higher value protects against one faulty observer, but delays the detection of failures that only one member
    notices.
    """

    health_limit: int = 8
    """The local health multiplier is at most this. Raising it lets a starved node wait
    longer before it accuses anyone; it is then slower to notice true losses."""

    gossip_interval: float
    """Seconds between gossip rounds.

    Raising it slows updates; lowering it costs datagrams only while updates are queued.
    """

    gossip_fanout: int
    """Number of members contacted in each gossip round. Each costs one datagram."""

    retransmit_multiplier: int
    """A member sends each update `multiplier * ceil(log10(n + 1))` times.

    Raising it makes delivery more likely under packet loss, and costs bandwidth.
    """

    full_exchange_interval: float
    """Seconds between full state exchanges with a random member, over TCP.

    Raising it delays the repair of missed updates.
    """

    datagram_bytes: int = 1200
    """Maximum size of a sealed datagram in bytes.

    Above the path's MTU, datagrams are fragmented, and one lost fragment loses the whole datagram.
    """

    lease: float
    """L, the number of seconds for which a node may serve after its lease is renewed.

    A higher value lengthens the pause after a silent failure. With a lower value, brief stalls fence healthy nodes.
    """

    renewal: float
    """Seconds between lease renewals, a quarter of `lease`. Each renewal sends one message to each voter."""

    clock_drift: float = 0.005
    """rho, the maximum relative difference between two clocks' rates. Promises last `L(1 + 4 rho)`."""

    settle: float
    """Seconds that a membership change must be stable before a view is proposed.

    Raising it results in fewer views, and delays each join and each loss.
    """

    settle_departure: float
    """Replaces `settle` when members only leave. Seconds. Its only purpose is to batch simultaneous departures."""

    retry: float
    """JOINs and views are repeated each `retry * uniform(0.75, 1.5)` until answered.
    Seconds. Lowering it repairs a lost message sooner, at the price of repetition."""

    discovery_window: float
    """Seconds that a starting node searches for others before it forms its own cluster.

    A higher value delays the first node of each cluster; too low a value creates two clusters that must then merge.
    """

    drain: float
    """Seconds for which the other keys of a partition wait for a running turn of an actor that moves."""

    dead_remembered: float = 24 * 3600.0
    """Seconds for which dead members are remembered.

    During this time stale gossip cannot revive them, and their addresses are redialled. Cost: memory per dead member.
    """

    redial: float = 30.0
    """Seconds between attempts to reconnect to seeds and remembered members, which continue indefinitely.

    A lower value heals partitions sooner, at the cost of more connection attempts.
    """

    def with_lease(self, lease: float) -> Profile:
        """Return this profile with another lease duration in seconds. 0 keeps the current duration."""
        return self if lease in (0, self.lease) else replace(self, lease=lease, renewal=lease / 4)


LOCAL = Profile(
    probe_interval=0.25,
    probe_timeout=0.1,
    indirect_checks=1,
    suspicion_multiplier=3,
    suspicion_max_factor=2,
    gossip_interval=0.05,
    gossip_fanout=3,
    retransmit_multiplier=2,
    full_exchange_interval=5.0,
    lease=1.0,
    renewal=0.25,
    settle=0.1,
    settle_departure=0.02,
    retry=0.2,
    discovery_window=1.0,
    drain=2.0,
)
"""For nodes of one machine, on the loopback."""

LAN = Profile(
    probe_interval=0.5,
    probe_timeout=0.25,
    indirect_checks=3,
    suspicion_multiplier=3,
    suspicion_max_factor=2,
    gossip_interval=0.1,
    gossip_fanout=3,
    retransmit_multiplier=4,
    full_exchange_interval=15.0,
    lease=2.0,
    renewal=0.5,
    settle=0.3,
    settle_departure=0.05,
    retry=0.3,
    discovery_window=2.0,
    drain=2.0,
)
"""For one site; the default as soon as a node listens beyond the loopback."""

WAN = Profile(
    probe_interval=3.0,
    probe_timeout=1.5,
    indirect_checks=3,
    suspicion_multiplier=5,
    suspicion_max_factor=4,
    gossip_interval=0.5,
    gossip_fanout=4,
    retransmit_multiplier=4,
    full_exchange_interval=60.0,
    lease=8.0,
    renewal=2.0,
    settle=2.0,
    settle_departure=0.2,
    retry=3.0,
    discovery_window=6.0,
    drain=10.0,
)
"""For members on several sites."""
