"""Opens a node's store, and admits the node to each class's rows before it uses them.

A configured store is opened when the node starts. The default store, a file, is opened once a durable class is hosted
or used. So is a borrowed store, but not before its lender is a member.

The node may use a class's rows once these checks have passed, in this order:

1. In a file that projects share, the class is this project's (`RowAdmission`).
2. The store is that of the cluster (`StoreOpener.check`).
3. The class's data is not stored under a former name (`moved_classes`).
4. No other cluster uses the rows, and the node has registered as their user (`store_use`).

A script that looks for no other nodes may find that a service uses its classes. It then *only reads*: `NodeStore.keys`
and `store_to_read` work, but the store does not count as open, so nothing polls it, and each other use is refused.
"""

import asyncio
import contextlib
import functools
import sys
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, cast

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.logger import get_logger
from ringcast.security.generated_secrets import DEFAULT_CLUSTER
from ringcast.security.private import user_data

from ....actors.actor import ActorType, imported_types
from ....actors.job_target import is_job_class
from ....actors.stored import declared_in
from ...activation.placement.class_names import stored_name
from ...activation.placement.traits import traits_of
from ...stores import (
    IndexStore,
    Store,
    Told,
    Write,
    Written,
)
from ...stores.address import StoreKind, file_of, kind_of
from ...stores.interfaces import INDEX_METHODS
from ...stores.opting_in import not_own
from ...stores.patched_payloads import smallest_patched_payload
from ...stores.plain_writes import fitted
from ..rows.row_owners import ProjectClaims, shared_object_of_row
from .borrowing.borrowed_store import BorrowedStore
from .history_row import HistoryRow
from .moved_classes import NameCheck
from .release_mark import check_release, mark_release
from .store_failures import StoreFailures
from .store_user import ledger_use

if TYPE_CHECKING:
    from ....discovery.member import View
    from ...activation.host import Host
    from ...codec.codec import Codec
    from .store_use import Use
    from .store_user import StoreUser


_FIRST_WAIT = 0.1
_LONGEST_WAIT = 2.0
_LONGEST_BORROWING_WAIT = 30.0


class RowAdmission(Protocol):
    """Keeps a project from the data of others in its default store. Its names are those of `OwnerOfRow`."""

    async def admit(self, names: Collection[str]) -> None:
        """Claim these names for the project, or raise if the node must not use them."""
        ...

    async def claims(self) -> ProjectClaims | None:
        """Return the present claims, or None if projects do not share the store."""
        ...

    @property
    def scope(self) -> str:
        """The project's name, if it is admitted to the shared file and must keep to its claims there. Else empty."""
        ...


class StoreOpener:
    """The base of `NodeStore` that opens, checks and closes the store."""

    def __init__(
        self,
        host: Host,
        codec: Codec,
        store: Store | Callable[[], Store],
        failures: StoreFailures,
        *,
        start_timeout: float,
        user: Callable[[], StoreUser] | None,
        is_default: bool,
        admission: RowAdmission | None,
    ) -> None:
        """Take the arguments of `NodeStore`."""
        self.codec = codec
        self.failures = failures
        self.store_id: str | None = None
        """The id of the store, once it has been opened."""
        self.begin: Callable[[Write, Told[Written]], None] | None = None
        """Starts a write without a task, if the store is a `PromptStore`. The caller reports the outcome."""
        self.patches_from = sys.maxsize
        """The size of the smallest payload that the open store wants as a `PatchedPayload`."""
        self.on_opened: Callable[[str], None] = lambda store_id: None
        """Called with the id of the opened store, or with "" if it is not the cluster's store."""
        self.on_open: Callable[[Store], None] = lambda store: None
        """Called once, when the store is open and has been checked."""
        self._host = host
        self._made: Store | None = None if callable(store) else fitted(store)
        self._make = store if callable(store) else None
        self._read_replies: Callable[[str, Sequence[str], float], Awaitable[Sequence[bytes | None]]] | None = None
        self.borrowed = store if isinstance(store, BorrowedStore) else None
        """The store, if it is that of another member."""
        self._borrowing: asyncio.Task[None] | None = None
        """Opens the borrowed store in the background."""
        self._is_named = not callable(store) and self.borrowed is None
        self._start_timeout = start_timeout
        self._opening = asyncio.Lock()
        self._user = user
        self._registered: set[str] = set()
        """The row names of the classes that this node has registered for. No row of any other has been accessed."""
        self._uses: dict[Use, asyncio.Task[None]] = {}
        """The registrations, each with the task that maintains it."""
        self._hosted: frozenset[str] = frozenset()
        self.refusal = ""
        """Why the default store must not be used, if it would be lost."""
        self.may_only_read = False
        """Whether the node goes on if another cluster uses its rows; see the module's docstring."""
        self._only_reads = False
        self.is_other = False
        """Whether the store is not that of the cluster."""
        self._must_mark_release = False
        self._history_row: HistoryRow | None = None
        self._is_default = is_default
        self._admission = admission
        self._name_check = NameCheck(host.node_id)
        self._unchecked: dict[str, ActorType] = {}
        """The classes in use that `_name_check` has yet to pass, by their names in rows."""
        self._log = get_logger("ringcast").bind(node=host.node_id)

    # ---- opening and closing ----

    async def start(self, hosted: frozenset[str]) -> None:
        """Open a configured store, or the default store if a durable class is hosted and so may have reminders.

        Args:
            hosted: The names of the classes that this node hosts.

        Raises:
            StoreError: If a configured store is not available within `start_timeout` seconds.
        """
        self._hosted = hosted
        if not self._is_named:
            if _durable(hosted) and self.borrowed is None:
                await self._open_quietly()
            return
        end = monotonic() + self._start_timeout
        for wait in delays(_FIRST_WAIT, _LONGEST_WAIT):
            try:
                await self._open_or_only_read()
                return
            except StoreError as error:
                if monotonic() + wait > end:
                    what = f"node {self._host.node_id} did not start, because its store is"
                    from .store_use import is_refusal

                    if is_refusal(error):
                        raise StoreError(f"{what} not its own: {error.args[0]}", certainty=NOT_SENT) from error
                    if isinstance(error.__cause__, ConfigError):
                        raise StoreError(f"{what} unfit: {error.args[0]}", certainty=NOT_SENT) from error
                    if isinstance(error.__cause__, PermissionError):
                        raise StoreError(f"{what} closed to it: {error.args[0]}", certainty=NOT_SENT) from error
                    raise StoreError(
                        f"{what} not there: {error.args[0]}. Check its address, and that the server runs and has "
                        f"that database. To wait for it, set NodeConfig(store_start_timeout=…)",
                        certainty=NOT_SENT,
                    ) from error
                self._log.warning("the store is not there yet", error=str(error))
            await asyncio.sleep(wait)

    def look(self, hosted: frozenset[str]) -> None:
        """Open the store in the background, if a durable class is hosted: its actors may have reminders."""
        self._hosted = hosted
        if self.store_id is not None or not _durable(hosted):
            return
        if self.borrowed is None:
            self._host.background(self._open_quietly())
        elif self.borrowed.lenders.current is not None and (self._borrowing is None or self._borrowing.done()):
            self._borrowing = self._host.background(self._open_borrowed())

    def view_changed(self) -> None:
        """Follow the lender, if the store is borrowed, and compare the store's id with the cluster's."""
        if self.borrowed is not None:
            self.borrowed.lenders.follow_view()
            self._announce_absence(self.borrowed)
            self.look(self._hosted)
        self.check()
        if self._history_row is not None:
            self._history_row.follow(self._host.view)

    def remember_lender(self, former: View) -> None:
        """Learn of the lender from the view in the data_dir. The next view replaces that, and so must name it too."""
        if self.borrowed is not None:
            self.borrowed.lenders.learn_from(former.members)
            self._announce_absence(self.borrowed)

    def _announce_absence(self, borrowed: BorrowedStore) -> None:
        if borrowed.lenders.is_away and (self.store_id is not None or _durable(self._hosted)):
            borrowed.lenders.announce_absence()  # A cluster that needs no store may forget its lender.

    async def _open_borrowed(self) -> None:
        """Try until the store is open, because no call may come that would open it for the jobs that wait there."""
        for wait in delays(_LONGEST_WAIT, _LONGEST_BORROWING_WAIT):
            await self._open_quietly()
            if self.store_id is not None:
                return
            await asyncio.sleep(wait)

    @property
    def hosted(self) -> list[ActorType]:
        """The durable classes that this node hosts; none before the store is open."""
        return [] if self.store_id is None else _durable(self._hosted)

    @property
    def hosted_names(self) -> frozenset[str]:
        """The names of all classes that this node hosts."""
        return self._hosted

    @property
    def durable_names(self) -> list[str]:
        """The names of the application's durable classes that this node hosts."""
        return [actor.name for actor in _durable(self._hosted)]

    @property
    def if_open(self) -> Store | None:
        """The configured store, once it is open. None for one that a function makes when it is first needed."""
        return self._made if self._is_named and self.store_id is not None else None

    @property
    def missing_lender(self) -> str:
        """Says which machine this node waits for, if it has borrowed a store whose lender is away. Otherwise empty."""
        if self.borrowed is None or self.store_id is None or not self.borrowed.lenders.is_away:
            return ""
        return self.borrowed.lenders.absence

    async def _open_quietly(self) -> None:
        try:
            await self._open_or_only_read()
        except (StoreError, ConfigError) as error:
            self._log.warning("durable actors cannot run here", error=str(error))

    async def _open_or_only_read(self) -> None:
        try:
            await self.opened()
        except StoreError as error:
            await self._fall_back_to_reading(error)

    async def _fall_back_to_reading(self, error: StoreError) -> None:
        """Raise the error, unless it says that another cluster uses the rows and this node may only read."""
        from .store_use import is_refusal

        if not (self.may_only_read and is_refusal(error)):
            raise error
        async with self._opening:
            if self._only_reads:
                return
            if self.store_id is None:  # The refusal has closed it.
                await self.unopened().open()
            self._only_reads = True
        self._log.info("another cluster uses the store, so this node only reads", store=self.unopened().name)

    async def stop_only_reading(self) -> None:
        """Raise `StoreError` if the node has only read, and another cluster still uses its rows."""
        self.may_only_read = False
        if self._only_reads:
            await self.opened()

    def unopened(self) -> Store:
        """Return the store, which may not be open. Raise `ConfigError` if the node has none."""
        if self._made is None:
            assert self._make is not None
            self._made = fitted(self._make())
        return self._made

    def require_lasting(self) -> None:
        """Raise `ConfigError` if the store is the default one, and would be lost."""
        if self.refusal:
            raise ConfigError(self.refusal)

    def why_unfit(self) -> str:
        """Return why the node cannot run its classes, if one is durable and the store would be lost, or ``""``."""
        durable = _durable(self._hosted) if self.refusal else []
        if not durable:
            return ""
        return f"node {self._host.node_id} hosts {min(actor.name for actor in durable)}, but {self.refusal}"

    async def opened(self) -> Store:
        """Return the store, opening it if necessary."""
        self.require_lasting()
        await self._wait_for_lender()
        async with self._opening:
            if self.store_id is None:
                await self._require_admitted()
            self._made = self.unopened()
            if self.store_id is None:
                store_id = await self._made.open()
                await self._begin_uses(self._made)
                self.store_id = store_id
                self.begin = getattr(self._made, "begin", None)
                self.patches_from = smallest_patched_payload(self._made)
                self._read_replies = None if not_own(self._made, ["replies"]) else cast("Any", self._made).replies
                is_new = getattr(self._made, "is_new", None)
                self._log.info("the store is open", store=self._made.name, id=self.store_id, new=is_new)
                self.check()
                self.on_open(self._made)
            return self._made

    async def _wait_for_lender(self) -> None:
        """Wait while the lender is away. Behind `_opening`, callers would wait one after another."""
        if self.borrowed is not None:
            await self.borrowed.line.wait_for_lender()

    async def stop(self) -> None:
        """Close the store."""
        self.codec.field_history.on_noted = lambda: None
        await self._end_uses()
        if self._made is not None:
            await self._made.close()

    @property
    def how_to_start_anew(self) -> str:
        """The advice for disposable data, if the store is a SQLite file on this machine. Otherwise empty."""
        if self._made is None or self.borrowed is not None or kind_of(self._made.name) is not StoreKind.SQLITE:
            return ""
        file = file_of(self._made.name).absolute()
        if is_file_of_all_projects(file):
            return (
                f"Other projects may have data in {file} too, so keep that file. To start anew, discard this actor's "
                "data with `ringcast state delete`, or name another file, as with RINGCAST_STORE=sqlite:///ringcast.db"
            )
        return f"To start anew and lose everything in the store, stop the program and delete {file}"

    # ---- admission to rows ----

    async def _require_admitted(self, *names: str) -> None:
        """Have some names admitted. The hosted classes come with the first, so that all are refused or none."""
        if self._admission is not None:
            hosted = _durable(self._hosted) if self.store_id is None else []
            hosted_names = [stored_name(actor) for actor in hosted if traits_of(actor.name).has_own_rows]
            await self._admission.admit([*names, *hosted_names])

    async def without_names_of_others(self, names: list[str]) -> list[str]:
        """Return these names of classes, apart from those that this project has not claimed in a shared file."""
        claims = await self._admission.claims() if names and self._admission is not None else None
        return names if claims is None else [name for name in names if name in claims.own]

    @property
    def project_scope(self) -> str:
        """A suffix that tells this project's cluster from others of its name; see `RowAdmission.scope`."""
        scope = "" if self._admission is None else self._admission.scope
        return scope and f" in {scope}"

    async def without_unclaimed_objects(self, due: list[tuple[float, str]]) -> list[tuple[float, str]]:
        """Return these due rows, apart from those of queues, dicts and topics that may be another project's.

        Every node hosts the classes of shared objects, and an activation claims its object. So in a file that projects
        share, only the application's own use may cause the first one.
        """
        if self._admission is None:
            return due
        objects = {row: name for _, row in due if (name := shared_object_of_row(row))}
        claims = await self._admission.claims() if objects else None
        if claims is None:
            return due
        return [(time, row) for time, row in due if row not in objects or objects[row] in claims.own]

    async def _begin_uses(self, store: Store) -> None:
        """Check the store's release, and register as a user of the hosted classes' rows. Close it if that fails."""
        try:
            self._must_mark_release = await check_release(store)
            history_row = await HistoryRow.read(store, self._host.node_id, self.codec.field_history)
            await self._require_data_at_hand(store, _durable(self._hosted))
            names = sorted({stored_name(actor) for actor in _durable(self._hosted)})
            names += sorted(ledger_use(stored_name(one)) for one in _durable(self._hosted) if is_job_class(one.cls))
            if self._is_default and not names:  # so that the pytest plugin sees that the file is in use
                names = [f"ringcast:node {self._host.node_id}"]
            await self._use_rows(store, names)
            if history_row is not None:  # This comes last, because a node that is refused has not run.
                await self._record_fields(history_row)
        except BaseException:
            if not self._only_reads:
                await store.close()
            raise

    async def _record_fields(self, row: HistoryRow) -> None:
        """Add the records of the hosted classes to the store's `FieldHistory`. Others follow when they are used."""
        for actor in _durable(self._hosted):
            self._note_records(actor)
        loop = asyncio.get_running_loop()

        def record_soon() -> None:
            if not loop.is_closed():
                loop.call_soon_threadsafe(lambda: self._host.background(row.record()))

        self.codec.field_history.on_noted = record_soon
        await row.record()
        self._history_row = row
        row.classes = self.durable_names
        row.follow(self._host.view)

    def _note_records(self, actor: ActorType) -> None:
        cls: Any = actor.cls
        stored_types = [cls.__state_type__, *(collection.of for collection in declared_in(cls).values())]
        self.codec.field_history.note(actor, stored_types)

    async def _require_data_at_hand(self, store: Store, actors: list[ActorType]) -> None:
        """Raise `ConfigError` for a class that seems to have moved. That takes a store which can read its rows."""
        if not not_own(store, INDEX_METHODS):
            claims = await self._admission.claims() if self._admission is not None and actors else None
            await self._name_check.require_data_at_hand(cast("IndexStore", store), actors, claims)

    async def _use_rows(self, store: Store, names: Sequence[str], *, is_exclusive: bool = False) -> None:
        """Register as a user of the rows of all these classes, or of none.

        Raises:
            StoreError: If another cluster uses them.
        """
        describe = self._user
        if describe is None or not names:
            return
        if self.borrowed is not None:  # Only a process of the file's machine can hold its locks.
            await self.borrowed.line.use_rows(dict.fromkeys(names, is_exclusive))
            self._registered.update(names)
            return
        from .store_use import begin_use  # imported late: a node without a store never needs it

        def user(name: str) -> StoreUser:
            members = frozenset(self._host.members)
            described = describe().for_rows_of(name, is_store_named=self._is_named, members=members)
            return replace(described, is_exclusive=is_exclusive)

        use = await begin_use(store, [functools.partial(user, name) for name in names])
        self._registered.update(names)
        if use is not None:
            self._uses[use] = self._host.background(use.keep())

    async def register_for_borrower(self, uses: Mapping[str, bool]) -> None:
        """Register as a user of the rows of these names, each exclusively or not; see `_use_rows` for errors."""
        async with self._opening:
            for is_exclusive in (False, True):
                names = [name for name, given in uses.items() if given is is_exclusive and name not in self._registered]
                await self._use_rows(self.unopened(), names, is_exclusive=is_exclusive)

    async def _end_uses(self) -> None:
        uses = self._uses
        self._uses = {}
        self._registered.clear()
        for keeping in uses.values():
            keeping.cancel()
        await asyncio.gather(*(use.leave() for use in uses))

    def check(self) -> None:
        """Compare the store's id with the cluster's, and report the result to `on_opened`."""
        view = self._host.view
        theirs = view.store if view is not None else ""
        is_other = self.store_id is not None and theirs not in ("", self.store_id)
        if is_other and not self.is_other:
            self._log.error("durable actors cannot run here", error=self._mismatch_message(theirs))
        self.is_other = is_other
        if self.store_id is not None:
            self.on_opened("" if is_other else self.store_id)

    def _mismatch_message(self, theirs: str) -> str:
        from ....discovery.messages.agreement import ONE_MACHINE, OWN_CLUSTER, other_store  # imported already

        name = self._made.name if self._made is not None else "none"
        advice = f"{ONE_MACHINE}. {OWN_CLUSTER}" if self._is_default else OWN_CLUSTER
        return f"node {self._host.node_id} has {name}: {other_store(self.store_id or '', theirs)}. {advice}"

    async def register(self, name: str) -> None:
        """Register as a user of the rows of shared objects that `name` stands for; see `_store_for` for errors."""
        await self._store_for(name, is_exclusive=True)

    async def register_ledger(self, function: str) -> None:
        """Register as a writer of a function's ledger, as the start does for those that are hosted. Until 0.14."""
        await self._store_for(ledger_use(function))

    async def _store_for(self, name: str | None, *, is_exclusive: bool = False) -> Store:
        """Open the store for a class's rows. Raise `StoreError` if it is not this cluster's, or another uses them."""
        self.require_lasting()  # The store may have been opened before the node began to serve.
        await self._wait_for_lender()
        if name in self._unchecked:
            await self._require_admitted(name)
        store = self._made if self.store_id is not None and self._made is not None else await self.opened()
        if self.is_other and (of_cluster := self._host.view) is not None:
            raise StoreError(self._mismatch_message(of_cluster.store), certainty=NOT_SENT)
        if name in self._unchecked:  # This comes first, because a registration makes the name known to the store.
            async with self._opening:
                if name in self._unchecked:
                    await self._require_data_at_hand(store, [self._unchecked[name]])
                    del self._unchecked[name]
        if self._user is not None and name is not None and name not in self._registered:  # imported after the start
            async with self._opening:
                if name not in self._registered:
                    await self._use_rows(store, [name], is_exclusive=is_exclusive)
        if self._must_mark_release:
            async with self._opening:
                if self._must_mark_release:
                    with self.failures:
                        await mark_release(store, self._host.node_id)
                    self._must_mark_release = False
        return store


def shared_file() -> Path:
    """Return the default store that projects used to share. Raise `ConfigError` without a home folder."""
    return user_data() / "state" / f"{DEFAULT_CLUSTER}.db"


def is_file_of_all_projects(file: Path) -> bool:
    """Return whether a file is the `shared_file`, which a setting may name too."""
    with contextlib.suppress(ConfigError, OSError):  # There is no home folder, or no such file.
        return file.samefile(shared_file())
    return False


def _durable(hosted: frozenset[str]) -> list[ActorType]:
    """Return the durable classes among those of these names."""
    return [actor for actor in imported_types(lambda cls: cls.__is_durable__) if actor.name in hosted]
