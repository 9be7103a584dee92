"""`JobHolders`: grants a ledger's jobs to the nodes that ask for them, and takes the results of their attempts.

A holder is saved before its attempt starts. It loses a job only by its own word, or when the view has dropped its
incarnation, by which time its lease has ended. So no two attempts of a job overlap.

A job that the asking node should not run is set *aside* for the others. That is one which keeps failing on that node,
one that its code does not fit, and a *suspect*: a job that has been on several lost nodes, and may be crashing them. A
node runs one suspect at a time, so that the jobs which had only shared those nodes do not fail with the culprit.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import NOT_SENT, Unreachable

from .exchanges import AttemptReport, AttemptResult, JobExchange, JobGrant, JobOffer
from .head import SECOND, JobHolder, add_count
from .items import PAGE
from .keys import NO_GROUP
from .lifecycle import JobLifecycle
from .records import BLOCKED, CANCELLED, DONE, FAILED, QUEUED, WAITING, JobRecord

if TYPE_CHECKING:
    from ....discovery.member import View

SUSPECT_AT = 2
"""The lost nodes from which a job is a suspect."""

LOSSES_MAX = 6
"""The lost nodes at which a job fails."""

ASIDE_MAX = 256
"""The most jobs that wait for another node. Beyond that, a job runs on the node that asks."""

HAD_ITS_TURN = 0.0
"""The time in `LedgerHead.aside` of a job that was interrupted. It goes on before all lines, even during a pause."""

PATIENCE = 30.0
"""Seconds for which a retry waits for a host on which it has failed too, or for another host's device."""

PAUSE_WITHOUT_CODE = 1.0

FAILED_NODES_KEPT = 32

RESTS = (1.0, 4.0, 15.0, 60.0)
"""The seconds after a node's second, third, fourth and further failure in a row."""

LONGEST_REST = 3600.0
"""Seconds up to which the last of those lasts, until a job ends well elsewhere. Long jobs would mostly fail without."""

ROUNDING = 1e-5
"""Seconds by which a job that was granted in the same write as a failure may seem to have begun before it."""


class _Streak(NamedTuple):
    """How many attempts have failed one after the other, and when the latest did."""

    length: int
    at: float

    @property
    def is_failing(self) -> bool:
        return self.length > 1

    @property
    def rest_ends(self) -> float:
        return self.at + RESTS[min(self.length - 2, len(RESTS) - 1)]


_NO_STREAK = _Streak(0, -math.inf)


class NodeRests:
    """Keeps a node on which a function always fails from taking all its jobs. Times are Unix seconds.

    Such a machine, as with a full disk, always has a free process. So while another host does better, it gets one job
    at a time, and rests after each failure. Its first success ends that.
    """

    def __init__(self) -> None:
        self._streaks: dict[str, _Streak] = {}
        self._succeeded_at = -math.inf

    def count(self, node: str, began: float, now: float, *, has_failed: bool) -> None:
        """Record how an attempt has ended. Those that fail side by side count once, as a burst of bad jobs does."""
        streak = self._streaks.get(node, _NO_STREAK)
        if not has_failed:
            self._succeeded_at = now
            self.forget(node)
        elif began >= streak.at - ROUNDING:
            self._streaks[node] = _Streak(streak.length + 1, now)

    def forget(self, node: str) -> None:
        """Treat a node as healthy."""
        self._streaks.pop(node, None)

    def allowed(self, node: str, hosts: Sequence[str], holders: Mapping[str, JobHolder], now: float) -> float:
        """Return how many jobs a node may hold now. `holders` has the jobs that each node is running."""
        streak = self._streaks.get(node, _NO_STREAK)
        if not streak.is_failing or all(self._streaks.get(host, _NO_STREAK).is_failing for host in hosts):
            return math.inf
        awaits_success = streak.length > len(RESTS) and self._succeeded_at < streak.at
        if awaits_success and any(holder.jobs for other, holder in holders.items() if other != node):
            return int(now >= streak.at + LONGEST_REST)
        return int(now >= streak.rest_ends)

    def ends(self) -> Iterator[float]:
        """Yield the times at which each node's latest rest may end."""
        for streak in self._streaks.values():
            if streak.is_failing:
                yield streak.rest_ends
                yield streak.at + LONGEST_REST


class JobHolders:
    """The running jobs of one ledger.

    Attributes:
        grants: The node and the token of each job that is held, by its id.
        failed: The tokens and the jobs of each node's attempts that have failed for good since the last write.
        lost: The jobs that have failed since then because of lost nodes.
    """

    def __init__(self, jobs: JobLifecycle) -> None:
        """The records of the jobs that are held or aside must be loaded."""
        self.grants = jobs.head.grants()
        self.failed: dict[str, list[tuple[int, JobRecord]]] = {}
        self.lost: list[JobRecord] = []
        self._jobs = jobs
        self._rests = NodeRests()
        self._stopped: dict[str, Sequence[int]] = {}
        """`JobExchange.stopped` of each node's latest request."""
        self._head = jobs.head
        self._items = jobs.items
        self._held_groups = Counter(jobs.items[id].group for id in self.grants)
        self._old_groups = Counter[str]()
        self._old_jobs = 0.0

    def set_old_jobs(self, groups: Counter[str], *, is_unknown: bool) -> None:
        """Count the jobs that run on nodes of 0.12 towards the limits, by their groups. Until 0.14."""
        self._held_groups = self._held_groups - self._old_groups + groups
        self._old_groups = groups
        self._old_jobs = math.inf if is_unknown else groups.total()

    @property
    def free_slots(self) -> int:
        """How many more jobs the limit allows, up to what one request can get."""
        if self._old_jobs == math.inf:
            return 0
        return int(max(min(self._jobs.function.limit - len(self.grants) - self._old_jobs, PAGE), 0))

    # ---- reports ----

    def check_sender(self, exchange: JobExchange, view: View) -> None:
        """Raise `Unreachable` if a request has been overtaken, or its sender is no longer a member."""
        holder = self._head.holders.get(exchange.node)
        is_outdated = (
            holder is not None and holder.incarnation == exchange.incarnation and holder.sequence >= exchange.sequence
        )
        sender = JobHolder(exchange.incarnation, exchange.lineage, exchange.view)
        if is_outdated or _is_gone(exchange.node, sender, view):
            what = (
                f"the ledger of {self._jobs.function.stored_name} has got an outdated request of node {exchange.node}"
            )
            raise Unreachable(what, certainty=NOT_SENT, node=exchange.node)

    async def settle(self, exchange: JobExchange) -> None:
        """Apply a runner's reports, and take back the jobs that it has never got."""
        holder = self._head.holders.get(exchange.node)
        if holder is None or holder.incarnation != exchange.incarnation:
            await self._release(exchange.node)
            holder = self._head.holders[exchange.node] = JobHolder(exchange.incarnation)
        holder.lineage = exchange.lineage
        holder.view = exchange.view
        holder.sequence = exchange.sequence
        self._stopped[exchange.node] = exchange.stopped

        for parts in exchange.reports:
            report = AttemptReport(*parts)
            if report.token not in holder.jobs:
                continue  # Its result is saved already, or the job was taken from it.
            job = self._items[holder.jobs[report.token]]
            if report.items:
                self._jobs.add_items(job, report.token, report.first_item, report.items)
            if report.has_run_long and job.losses:
                job.losses = 0
                self._items.save(job)
            if report.result is not None:
                await self._end_attempt(job, AttemptResult(*report.result))
        for token in sorted(holder.jobs.keys() - exchange.tokens):
            await self._end_attempt(self._items[holder.jobs[token]], AttemptResult(QUEUED))

    async def _end_attempt(self, job: JobRecord, result: AttemptResult, *, is_lost: bool = False) -> None:
        jobs = self._jobs
        node, token = self.grants[job.id]
        holder = self._head.holders[node]
        is_cancelled = token in holder.cancelled
        self.revoke(job)
        if is_cancelled or result.value is not None:
            job.count_start(token)
        if result.times and (is_cancelled or result.status != QUEUED):
            job.add_attempt(*result.times)
        if is_cancelled:
            jobs.end(job, CANCELLED)
        elif result.lacks_code:
            if result.error is not None:
                self._rests.count(node, token / SECOND, jobs.now, has_failed=True)
            job.lacking = [*job.lacking, _with_incarnation(node, holder.incarnation)][-FAILED_NODES_KEPT:]
            if len(self._head.aside) < ASIDE_MAX:
                jobs.hand_back(job)
            else:  # This node would get it again at once.
                jobs.enter(job, WAITING, PAUSE_WITHOUT_CODE)
        elif result.status == QUEUED and len(self._head.aside) < ASIDE_MAX:
            self._head.waiting_times.add(job.stamp)
            may_have_begun = is_lost or bool(result.times)  # Otherwise a pause holds it back, like those in the lines.
            self._head.aside[job.id] = HAD_ITS_TURN if may_have_begun else jobs.now + PATIENCE
            self._items.save(job)  # It may have lost a node, and the head alone would cause no write.
        elif result.status == QUEUED:
            jobs.hand_back(job)
        elif result.status == BLOCKED:
            self._items.set_outcome(job, None, result.error)
            jobs.enter(job, BLOCKED)
        elif result.value is None:
            job.outages += 1
            jobs.enter(job, WAITING, result.delay)
        else:
            await self._use_try(job, result, node, token)

    async def _use_try(self, job: JobRecord, result: AttemptResult, node: str, token: int) -> None:
        assert result.value is not None
        self._rests.count(node, token / SECOND, self._jobs.now, has_failed=result.status != DONE)
        job.tries += 1
        job.outages = 0
        job.losses = 0
        job.lacking = ()
        if result.status == DONE:
            self._jobs.finish(job, result.value, result.result_stamp, result.follow_ups)
        elif result.status == FAILED:
            await self._jobs.fail(job, result.value, result.error or "")
            self.failed.setdefault(node, []).append((token, job))
        else:
            job.failed_on = [*job.failed_on, node][-FAILED_NODES_KEPT:]
            self._items.set_outcome(job, result.value, result.error)
            self._jobs.enter(job, WAITING, result.delay)

    def revoke(self, job: JobRecord) -> None:
        """Take a job from its holder. If that still runs it, the answer to its next request says that it must stop."""
        node, token = self.grants.pop(job.id)
        holder = self._head.holders[node]
        del holder.jobs[token]
        if token in holder.cancelled:
            holder.cancelled.remove(token)
        add_count(self._held_groups, job.group, -1)

    def cancel(self, job: JobRecord) -> None:
        """Have a held job end as cancelled. It keeps its slot until its attempt has stopped."""
        node, token = self.grants[job.id]
        holder = self._head.holders[node]
        if token not in holder.cancelled:
            holder.cancelled.append(token)
            self._items.save(job)

    def may_begin_although_cancelled(self, id: str) -> bool:
        """Return whether a job is cancelled, and its holder has yet to confirm that it has heard so."""
        if id not in self.grants:
            return False
        node, token = self.grants[id]
        return token in self._head.holders[node].cancelled and token not in self._stopped.get(node, ())

    # ---- lost nodes ----

    async def release_lost(self, view: View) -> None:
        """Release the jobs of the nodes that are no members any more."""
        for node, holder in list(self._head.holders.items()):
            if _is_gone(node, holder, view):
                await self._release(node)

    async def _release(self, node: str) -> None:
        holder = self._head.holders.get(node)
        if holder is None:
            return
        for token, id in list(holder.jobs.items()):
            job = self._items[id]
            job.losses += 1
            job.lost_nodes += 1
            if job.losses < LOSSES_MAX or token in holder.cancelled:
                await self._end_attempt(job, AttemptResult(QUEUED), is_lost=True)
            else:
                self.revoke(job)
                job.count_start(token)
                await self._jobs.fail(job, *self._jobs.function.failure_of_lost_nodes(job))
                self.lost.append(job)
        del self._head.holders[node]
        self._rests.forget(node)
        self._stopped.pop(node, None)

    # ---- grants ----

    async def grant(self, exchange: JobExchange, view: View) -> list[tuple[Any, ...]]:
        """Give a node as many jobs as it has room for. Return the `JobGrant`s."""
        if self._jobs.has_returns:
            return []  # Later jobs would overtake them. The answer's offer makes the node ask again.
        wanted = int(min(exchange.room, self.free_slots, self._allowance(exchange.node)))
        takes_suspect = exchange.takes_suspect
        grants: list[tuple[Any, ...]] = []

        def try_grant(job: JobRecord, *, is_forced: bool = False) -> bool:
            nonlocal takes_suspect
            is_suspect = job.losses >= SUSPECT_AT
            if (is_suspect and not takes_suspect) or not (is_forced or self._suits(job, exchange.node, view)):
                return False
            takes_suspect &= not is_suspect
            grants.append(tuple(self._hold(job, exchange.node, view)))
            return True

        for job in self._aside():
            if len(grants) < wanted and self._has_room_in_group(job) and try_grant(job):
                del self._head.aside[job.id]
        if self._head.is_paused:
            return grants
        per_group = self._jobs.function.per_group
        while len(grants) < wanted and (
            taken := await self._jobs.lines.take(wanted - len(grants), self._held_groups, per_group)
        ):
            for job in taken:
                if not try_grant(job, is_forced=len(self._head.aside) >= ASIDE_MAX):
                    self._head.aside[job.id] = self._jobs.now + PATIENCE
        return grants

    def _aside(self) -> list[JobRecord]:
        """Return those of the jobs that are aside which no pause holds back."""
        head = self._head
        return [self._items[id] for id, time in head.aside.items() if time == HAD_ITS_TURN or not head.is_paused]

    def _hold(self, job: JobRecord, node: str, view: View) -> JobGrant:
        function = self._jobs.function
        token = self._head.new_stamps(self._jobs.now)
        self._head.holders[node].jobs[token] = job.id
        self._head.waiting_times.remove(job.stamp)
        self.grants[job.id] = node, token
        self._held_groups[job.group] += 1
        self._jobs.restart_items(job, token)
        return JobGrant(
            job.id,
            token,
            job.tries,
            job.call,
            job.call_pieces,
            job.trace,
            job.caller,
            job.unique_id,
            job.outages,
            job.event_bytes,
            job.losses >= SUSPECT_AT,
            job.losses > 0,
            any(other != node for other in self._may_have_code(job, view)),
            function.definition_for(job),
        )

    def _allowance(self, node: str) -> float:
        """Return how many further jobs a node may get, in view of its failures."""
        allowed = self._rests.allowed(node, self._jobs.function.hosts, self._head.holders, self._jobs.now)
        holder = self._head.holders.get(node)
        return max(allowed - (0 if holder is None else len(holder.jobs)), 0)

    def _has_room_in_group(self, job: JobRecord) -> bool:
        per_group = self._jobs.function.per_group
        return per_group is None or job.group == NO_GROUP or self._held_groups[job.group] < per_group

    def _may_have_code(self, job: JobRecord, view: View) -> Sequence[str]:
        """Return the hosts that have not said that their code does not fit a job."""
        hosts = self._jobs.function.hosts
        if not job.lacking:
            return hosts
        members = filter(None, map(view.member, hosts))
        return [one.id for one in members if _with_incarnation(one.id, one.incarnation) not in job.lacking]

    def _suits(self, job: JobRecord, node: str, view: View) -> bool:
        """Return whether a job should run on a node, rather than wait for another."""
        if not (job.lacking or job.failed_on):
            return True
        function = self._jobs.function
        hosts = self._may_have_code(job, view) or function.hosts  # If all lack it, the attempt is made, and fails.
        if node not in hosts:
            return False
        if function.is_async:
            return True
        is_last_try = job.tries + 1 >= function.tries
        better = better_hosts(job.failed_on, node, hosts, may_repeat_here=not is_last_try and function.device is None)
        is_patient = self._jobs.now < self._head.aside.get(job.id, math.inf)
        # A host that it has not tried gets a free process sooner or later, but an actor may hold a device for ever.
        has_untried_host = function.device is None and any(other not in job.failed_on for other in better)
        return not (better and (is_patient or has_untried_host))

    @property
    def next_change(self) -> float:
        """The next Unix time at which a job that is aside becomes less particular, or a node's rest ends."""
        times = [*self._head.aside.values(), *(self._rests.ends() if self._head.waiting_times.periods else ())]
        return min((time for time in times if time > self._jobs.now), default=math.inf)

    def offers(self, view: View) -> Callable[[str], JobOffer]:
        """Return a function that tells what a node could get, as long as the ledger does not change."""
        free = self.free_slots
        most = 0 if self._head.is_paused else free
        in_lines = self._jobs.lines.available(self._held_groups, self._jobs.function.per_group, most)
        aside = [job for job in self._aside() if free and self._has_room_in_group(job)]

        def offer_for(node: str) -> JobOffer:
            if not (allowance := self._allowance(node)):
                return JobOffer()
            suspicions = [job.losses >= SUSPECT_AT for job in aside if self._suits(job, node, view)]
            return JobOffer(int(min(in_lines + suspicions.count(False), free, allowance)), any(suspicions))

        return offer_for


def better_hosts(failed_on: Sequence[str], here: str, hosts: Sequence[str], *, may_repeat_here: bool) -> list[str]:
    """Return the hosts that a retry prefers to the node `here`: those on which it has failed least often.

    A machine on which jobs fail at once always has a free process, so it would use up all their tries. If the job
    `may_repeat_here`, its first failure on a node is taken for chance.
    """
    failures = Counter(failed_on)
    fewest = min(failures[node] for node in hosts)
    if fewest >= failures[here] or (may_repeat_here and failures[here] == 1):
        return []
    return [node for node in hosts if failures[node] == fewest]


def _is_gone(node: str, holder: JobHolder, view: View) -> bool:
    """Return whether a view has dropped a holder. One that it lacks may also have joined with a later view."""
    member = view.member(node)
    is_judged = view.lineage != holder.lineage or view.number >= holder.view
    return is_judged and (member is None or member.incarnation != holder.incarnation)


def _with_incarnation(node: str, incarnation: int) -> str:
    return f"{node} {incarnation}"
