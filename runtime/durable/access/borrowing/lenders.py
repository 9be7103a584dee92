"""`Lenders`: knows which member lends a node its store, and waits for one that is away.

A node that starts during the lender's absence learns of it from the other members' records, or from those in its own
data_dir. Without either, it cannot tell the cluster from one that has never had a store.
"""

import math
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, ConfigError, NodeStopped, StoreError

from .....discovery.features import AWAITS_LENDER, BORROWS_STORE, LENDS_STORE, SHARED, WITH_STORE, has_feature
from .....discovery.host_name import host_of, with_host
from .....discovery.member import Member

if TYPE_CHECKING:
    from ....activation.host import Host

LOOK_AGAIN: Final = 0.5
"""Seconds after which a waiting request looks whether its node has begun to leave."""

STORE_ADVICE: Final = (
    "Give one machine sqlite:///path, which then serves the others, with Node(store=…) or RINGCAST_STORE. Several "
    "machines can share postgresql://… too, or redis://… (which may lose acknowledged state in a crash)"
)


def no_store_error(node: str, why: str) -> ConfigError:
    """Return the error for a node that has no store and cannot borrow one. `why` gives the reason and the remedy."""
    return ConfigError(
        f"a job, queue or durable actor needs a store, and {node} has none. A node that listens on a network address "
        f"has no default, and {why}"
    )


def name_of(member: Member) -> str:
    """Return how messages name a member, so that a person can find its machine."""
    return f"node {with_host(member.id, host_of(member))} ({member.address})"


class Lenders:
    """One borrower's knowledge of the members that have the SQLite file. Several processes of a machine may.

    Attributes:
        current: The member to send requests to, or None while there is none.
        changed_at: The monotonic time at which a lender last left, returned or was replaced.
        last_name: Names the lender that was last seen. It is empty if this node knows of none.
        announce: Tells the other members the name of the lender that this node waits for; set by the node.
    """

    def __init__(self, host: Host) -> None:
        self.current: Member | None = None
        self.changed_at = -math.inf
        self.last_name = ""
        self.announce: Callable[[str], None] = lambda name: None
        self._host = host
        self._limited: set[str] = set()
        """Members that announce a store, but whose certificates have turned out to be limited."""
        self._has_had_one = False

    def follow_view(self) -> None:
        """Choose the lender among the present members."""
        members = self._host.members.values()
        self._limited &= self._host.members.keys()
        able = [one for one in members if has_feature(one.features, LENDS_STORE) and one.id not in self._limited]
        before = self.current
        was_away = self.is_away
        self.current = min(able, key=lambda one: (not one.has_secret, one.leaving, one.seniority), default=None)
        if was_away or (before is not None and (self.current is None or self.current.identity != before.identity)):
            self.changed_at = monotonic()
        if self.current is not None:
            self.last_name = name_of(self.current)
        if not (self._has_had_one and self.last_name):
            self.learn_from(members)

    def learn_from(self, members: Iterable[Member]) -> None:
        """Note what members' records show of a lender. Only one with the secret is believed about who that is."""
        for member in members:
            if member.store and has_feature(member.features, BORROWS_STORE):
                self._has_had_one = True
            is_lender = has_feature(member.features, LENDS_STORE)
            name = name_of(member) if is_lender else member.features.get(AWAITS_LENDER)
            if name and member.has_secret:
                self._has_had_one = True
                self.last_name = self.last_name or name

    def announce_absence(self) -> None:
        """Pass on the name of the absent lender, so that it outlasts the restarts of those who have seen it."""
        if self.last_name and not self._host.is_leaving:
            self.announce(self.last_name)

    def confirm(self) -> None:
        """Note that a lender has answered, and that its connection has shown it not to be limited."""
        self._has_had_one = True

    def reject(self, lender: Member) -> None:
        """Never choose a member that is limited. It would read all data, and could make up jobs for others to run."""
        self._limited.add(lender.id)
        self.last_name = ""
        self.follow_view()

    @property
    def is_away(self) -> bool:
        """Whether the cluster has had a lender, and has none now."""
        return self.current is None and self._has_had_one

    @property
    def absence(self) -> str:
        """Says which machine this node waits for."""
        lender = self.last_name or "a former member"
        what = f"waiting for {lender}, which has the cluster's SQLite store: start it again, or restore its network"
        owner = self._member_with_store()
        return what if owner is None else f"{what}. Also, {_does_not_lend(owner)}"

    def describe(self) -> dict[str, Any] | None:
        """Return what ``status`` shows of the lender, or None if the cluster has had none."""
        if self.current is None and not self._has_had_one:
            return None
        return {"name": self.last_name, "is_away": self.is_away}

    async def wait(self, deadline: float) -> Member:
        """Return the lender. If it is away, wait until the monotonic time `deadline`, unless this node is leaving.

        Raises:
            StoreError: If it is still away.
            ConfigError: If the cluster has never had one.
        """
        while self.current is None:
            if not self._has_had_one:
                raise self._never_had_one()
            left = deadline - monotonic()
            if left <= 0 or self._host.is_leaving:
                raise StoreError(self.absence, certainty=NOT_SENT)
            await self.pause(min(left, LOOK_AGAIN))
        return self.current

    async def pause(self, seconds: float) -> None:
        """Wait for the next view, for at most `seconds`. Raise `StoreError` if this node has stopped."""
        try:
            await self._host.wait_for_view(seconds)
        except NodeStopped as error:
            raise StoreError(f"the borrowed store is closed: {error.args[0]}", certainty=NOT_SENT) from error

    def _never_had_one(self) -> ConfigError:
        me = self._host.members.get(self._host.node_id)
        node = f"node {self._host.node_id}" if me is None else name_of(me)
        owner = self._member_with_store()
        if owner is None:
            return no_store_error(node, f"no member has a store to lend. {STORE_ADVICE}")
        return no_store_error(node, _does_not_lend(owner))

    def _member_with_store(self) -> Member | None:
        """Return a member that has a store, and does not lend it."""
        with_store = (one for one in self._host.members.values() if one.features.get(SHARED) == WITH_STORE)
        return next((one for one in with_store if not has_feature(one.features, LENDS_STORE)), None)


def _does_not_lend(owner: Member) -> str:
    return (
        f"{name_of(owner)} does not lend its store: only a SQLite file is lent. Give this node the same "
        "PostgreSQL or Redis, with Node(store=…) or RINGCAST_STORE"
    )
