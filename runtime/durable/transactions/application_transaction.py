"""`ApplicationTransaction`: a transaction on the application's own connection, which lasts for the rest of one turn.

1. `session_for_turn` takes a connection from the application's pool, and begins. Stored work queues first.
2. The handler writes its rows. When it has ended, the session is flushed.
3. The turn's write runs last, on the same connection, even if only the application's tables have changed. Its check of
   the row's version is the fence: an activation that has lost its row commits no rows either.
4. One ``COMMIT`` stores both. A turn that raises or is fenced rolls back both.

The write is never repeated, because anywhere else it would save the state without the rows. After a failed ``COMMIT``
the store waits for that transaction to end, and the actor's row then tells what has happened.

Both sides limit how long they wait for a silent other. The server ends a transaction that is idle for ``ask_timeout``,
or from the write on for ``store_timeout``, so that a vanished node does not keep the next owner from its row. The node
cuts a connection that does not answer one of ringcast's own statements within ``store_timeout``. The application's
statements may take any time, so a `SilenceWatch` looks after those.

Rejected: a marker row that commits first and holds a step's result. It would work with any database, but would not
cover the state, reply or message, and it needs a second commit and a table that erasure, restores and retries must keep
consistent. Also a time limit on the handler's statements, which would fail a slow one on every attempt.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Generator, Sequence
from contextvars import Context
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.cancellation import finish_despite_cancellation
from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    ConfigError,
    RingcastError,
    StaleActivation,
    StoreError,
    VersionConflict,
)

from ..turn.write_carrier import NotCommitted, WriteCarrier, mark_interruption
from . import sources
from .rules import (
    FIRST_WITH_TIME_LIMIT,
    Fate,
    Phase,
    Symptoms,
    Verdict,
    fate_of,
    judge,
    parse_time_limit,
    time_limit_set_by,
)

if TYPE_CHECKING:
    from ...stores import Write, Written
    from ...stores.transactions import RowVersion, TransactionStore
    from ..backpressure.pool_queue import StoredTurn
    from ..turn.cell import TransactionalCell
    from ..turn.transaction import Transaction
    from .drivers import TransactionDriver
    from .pools import ApplicationPools

_FIRST_PAUSE = 0.02
_LONGEST_PAUSE = 0.5
"""Seconds between the attempts to learn the fate of a ``COMMIT``."""

_CLOCK_TOLERANCE = 1.0
"""Seconds by which the server may overstate the age of a transaction."""


class SilenceWatch:
    """Cuts a turn's connection if the network has gone silent during the application's own statements.

    It watches from `start` until `stop`. Create it before the connection is taken.

    A time limit cannot do that, because a statement may be slow. But the server ends a transaction that hears nothing
    from its client. So once a turn has lasted that long, the watch asks on the store's connection whether the
    transaction still exists. If it does not, and no word of that has come, then none will.

    The transaction's id is not known: reading it would cost every turn a round trip, and poolers hide the process id.
    The watch therefore keeps all transactions that could be this one, and waits until none of them is left.

    Attributes:
        has_cut: Whether it has cut the connection.
    """

    def __init__(self, store: TransactionStore, driver: TransactionDriver, idle_seconds: float) -> None:
        """Prepare a watch for a transaction that the server lets be idle for `idle_seconds`."""
        self._idle_seconds = idle_seconds
        self._store = store
        self._driver = driver
        self._created_at = monotonic()
        self._pending: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self.has_cut = False

    def start(self, loop: asyncio.AbstractEventLoop, interval: float) -> None:
        """Look for the first time when the server may have ended the transaction, and from then on at an `interval`."""

        def begin_to_look() -> None:
            self._pending = loop.create_task(self._watch(interval))

        # In an empty context, the task does not count as one that the handler has started.
        self._pending = loop.call_later(self._idle_seconds, begin_to_look, context=Context())

    def stop(self) -> None:
        """End the watch. It cuts nothing afterwards."""
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None

    async def _watch(self, interval: float) -> None:
        driver = self._driver
        candidates: set[str] | None = None
        while not driver.is_disconnected:
            begun = driver.transactions_begun
            found = await self._read_candidates()
            if self._pending is None:  # the store's driver has lost the cancellation
                return
            # If none was left at the last look, the server's farewell has had an interval to arrive.
            has_ended = candidates is not None and not candidates
            if begun != driver.transactions_begun or not driver.may_be_waiting:
                candidates = None
            elif has_ended:
                self.has_cut = True
                driver.disconnect()
                return
            elif found is not None:
                candidates = found if candidates is None else candidates & found
            await asyncio.sleep(interval)
            if begun != driver.transactions_begun:  # the handler has rolled back, and goes on in a new transaction
                candidates = None

    async def _read_candidates(self) -> set[str] | None:
        """Return the open transactions that are no older than the watch, or None if the store cannot tell."""
        try:
            ages = await self._store.open_transactions(self._idle_seconds)
        except StoreError:
            return None
        oldest = monotonic() - self._created_at + _CLOCK_TOLERANCE
        return {id for id, age in ages.items() if age is None or age <= oldest}


async def session_for_turn(
    cell: TransactionalCell, source: object, pools: ApplicationPools, stored: StoredTurn | None
) -> Any:
    """Return the running turn's session. The first call begins its transaction; see `Context.transaction`."""
    while True:
        cell.require_change("context.transaction()")
        turn = cell.require_transaction("context.transaction()")
        existing = cell.participant(ApplicationTransaction)
        if existing is None:
            break
        # Bound methods are equal, but never the same object.
        if existing.source != source:
            raise RuntimeError(
                f"{cell.name}.{turn.method} has called context.transaction() with a second source, but a turn commits "
                f"on one connection. Use the first session, or write the other rows in a step of their own"
            )
        if existing.phase is not Phase.OPENING:
            return existing.session
        await existing.opened.wait()  # another task of the turn was first, and may yet fail
    if turn.turn.envelope.message.is_shared:
        raise RuntimeError(
            f"{cell.name}.{turn.method} has called context.transaction(), but it may share its commit with other "
            f"turns. Mark it @handler(shares_commit=False)"
        )
    return await ApplicationTransaction(cell, turn, source, pools).open(stored)


class ApplicationTransaction(WriteCarrier):
    """The application's transaction in one turn. It is also the `OpenTransaction` that the store writes in.

    Attributes:
        source: The argument of `Context.transaction`.
        phase: How far it has come.
        opened: Set when `open` has ended, well or not.
        idle_seconds: The node's ``store_timeout``.
    """

    def __init__(self, cell: TransactionalCell, turn: Transaction, source: object, pools: ApplicationPools) -> None:
        """Check the store and the source, without connecting. Raise `ConfigError` if they do not fit."""
        self._cell = cell
        self._turn = turn
        self._pools = pools
        self._store = cell.store.transaction_store()
        self._driver = sources.driver_for(source, needs_sql=self._store.writes_by_sql)
        self._ask_timeout = cell.host.router.ask_timeout
        self._watch = SilenceWatch(self._store, self._driver, self._ask_timeout)
        self._begun_at: float | None = None
        self._handler_ended_at: float | None = None
        self._time_limit = math.inf
        """The server's ``transaction_timeout``, in seconds."""
        self._connected_at = math.inf
        self._returned_at = math.inf
        """The monotonic times at which the node got the connection, and at which it returned it."""
        self._has_cut = False
        self._closing: asyncio.Task[None] | None = None
        self._was_disconnected = False
        """Whether the connection had ended before it was given back."""
        self.source = source
        self.phase = Phase.OPENING
        self.opened = asyncio.Event()
        self.idle_seconds = cell.store.write_timeout

    @property
    def session(self) -> Any:
        """What the handler gets."""
        return self._driver.session

    # ---- 1. begin --------------------------------------------------------------------------------

    async def open(self, stored: StoredTurn | None) -> Any:
        """Join the turn, begin the transaction, and return its session. After a failure the turn may go on without."""
        cell = self._cell
        cell.join(self)
        cell.row.writer = self
        try:
            with cell.store.failures:
                await self._store.prepare_transactions()
            # The timeout begins with the slot. Without it, a pool of asyncpg would wait forever.
            async with self._pools.queues.slot(self._driver.pool, stored), asyncio.timeout(self._ask_timeout):
                await self._driver.connect()
            self._connected_at = monotonic()
            with self._disconnecting_after(self.idle_seconds):
                await self._driver.begin(self._ask_timeout)
                await self._learn_time_limit()
            if cell.row.writer is not self:
                raise self._not_awaited()
        except BaseException as error:
            explained = self.explain(error)
            self._leave()
            if not isinstance(error, GeneratorExit):
                await self._close()
            if explained is error:
                raise
            raise explained from error
        finally:
            self.opened.set()
        self.phase = Phase.HANDLING
        self._begun_at = monotonic()
        if self._store.writes_by_sql:
            self._watch.start(cell.host.loop, interval=self.idle_seconds / 2)
        return self.session

    @property
    def _handler_name(self) -> tuple[str, str]:
        return self._cell.actor_class.name, self._turn.method

    async def _learn_time_limit(self) -> None:
        """Find the server's ``transaction_timeout``. Drivers do not always say that it has ended a connection."""
        link = self._driver.link
        if link is None or link.server_version < FIRST_WITH_TIME_LIMIT:
            return
        limit = self._pools.time_limits.get(self._handler_name)
        if limit is None:
            # SHOW is no query, so SET TRANSACTION ISOLATION LEVEL may still follow it.
            limit = parse_time_limit(await self._driver.fetch_value("SHOW transaction_timeout", ()))
            self._pools.time_limits[self._handler_name] = limit
        self._time_limit = limit
        self._driver.watch_statements(self._follow_time_limit)

    def _follow_time_limit(self, statement: str) -> None:
        """Notice a limit that the handler sets itself. It matters only once the connection is lost."""
        limit = time_limit_set_by(statement)
        # The server starts or stops its timer for a new value, but does not change a timer that is running.
        if limit is not None and math.inf in (limit, self._time_limit):
            self._time_limit = limit

    def _not_awaited(self) -> RuntimeError:
        return RuntimeError(
            f"{self._cell.name}.{self._turn.method} has ended while a task of it was still in context.transaction(): "
            f"let the handler wait for that task"
        )

    # ---- 2. flush --------------------------------------------------------------------------------

    @property
    def must_wait(self) -> bool:
        return True

    async def before_save(self) -> None:
        """Send what the session has held back. Its errors are those of the handler."""
        name = f"{self._cell.name}.{self._turn.method}"
        if not self._turn.is_over:
            raise RuntimeError(
                f"{name} has called context.save() after context.transaction(), whose rows commit only when the "
                f"handler has ended. Save before it, or make two steps of the work"
            )
        if self.phase is Phase.OPENING:
            raise self._not_awaited()
        self._handler_ended_at = monotonic()
        await self._driver.flush()
        if self._driver.has_left_transaction:
            raise RuntimeError(
                f"{name} has ended the transaction of context.transaction() itself, by SQL or on its connection. Its "
                f"state is not saved, but rows may be. Leave the commit to ringcast; to undo a part, use a savepoint"
            )
        if self._driver.link is not None and not self._store.writes_by_sql:
            # If the handler has swallowed an error, the server answers COMMIT with a rollback, and does not complain.
            # Any other statement fails then, but the memory store's write is none.
            await self._driver.fetch_value("SELECT 1", ())

    def prepare(self) -> bool:
        """Ask for a write in any case, because it is the fence for the rows."""
        return True

    # ---- 3. write, 4. commit ---------------------------------------------------------------------

    async def write(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        node_store = self._cell.store
        try:
            await self._write(write)
        except StoreError as error:
            node_store.write_failed(error)
            raise
        node_store.saved()
        self._leave()

    async def _write(self, write: Write) -> None:
        self.phase = Phase.WRITING
        self._watch.stop()
        try:
            with self._disconnecting_after(self.idle_seconds):
                is_committed = await self._store.write_and_commit(write, self)
        except Exception as error:
            if self._may_have_committed:
                # Even an error that looks final may come from a hook of the session, after the commit.
                await self._resolve_lost_commit(write, error)
                return
            if isinstance(error, StoreError):
                raise
            raise NotCommitted from error
        await self._close()
        if not is_committed:
            raise await self._why_not_found(write)

    @property
    def _may_have_committed(self) -> bool:
        return self.phase is Phase.COMMITTING

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        return await self._driver.fetch_value(statement, parameters)

    async def commit_transaction(self) -> None:
        self.phase = Phase.COMMITTING
        await self._driver.commit()
        if self._store.writes_by_sql and self._driver.is_in_transaction:
            raise RuntimeError(
                f"{self._cell.name}.{self._turn.method}: the transaction of context.transaction() is still open after "
                f"the session's commit(). Give the actors a session class whose commit() commits"
            )

    async def _why_not_found(self, write: Write) -> Exception:
        """Return the error for a write that did not find its row: a fence, or a connection to another database."""
        row = await self._store.read_when_unlocked(write.id)
        if row is None or row.ver != write.ver:
            what = (
                f"a newer activation has claimed {write.id}, so version {write.ver + 1} was not written by this one; "
                "retry the call"
            )
            return StaleActivation(what, certainty=NOT_SENT)
        failure = NotCommitted()
        failure.__cause__ = self._misconfigured("it does not see the actor's row")
        return failure

    async def _resolve_lost_commit(self, write: Write, error: Exception) -> None:
        """Find out what has become of a ``COMMIT`` that has raised `error`. Return only if it has taken effect."""
        await self._close()
        fate = fate_of(write.ver, write.op_id, await self._read_with_retries(write, error))
        if fate is Fate.ROLLED_BACK:
            raise NotCommitted from error
        if fate is Fate.UNKNOWN:
            raise VersionConflict(
                f"{write.id} was claimed by a newer activation while it was unknown whether version {write.ver + 1} "
                f"had been committed with its rows ({_describe(error)}): check the actor's state before you retry",
                certainty=MAYBE_EXECUTED,
            )
        what = "the commit of a turn's transaction has raised an error, but has taken effect"
        self._cell.host.log.warning(what, actor=self._cell.name, error=_describe(error))

    async def _read_with_retries(self, write: Write, error: Exception) -> RowVersion | None:
        # A server that has not noticed the loss holds the row for `idle_seconds`. The store gets as long again.
        timeout = 2 * self.idle_seconds
        end = monotonic() + timeout
        pauses = delays(_FIRST_PAUSE, _LONGEST_PAUSE)
        while True:
            try:
                return await self._store.read_when_unlocked(write.id)
            except StoreError as outage:
                if monotonic() >= end:
                    raise StoreError(
                        f"{self._store.name} has not said for {timeout:.1f} s whether version {write.ver + 1} of "
                        f"{write.id} was committed with its rows ({_describe(error)}): {outage.args[0]}. "
                        "Check the actor's state before you retry, or use an idempotency key",
                        certainty=MAYBE_EXECUTED,
                    ) from outage
            await asyncio.sleep(next(pauses))

    # ---- or else: roll back ----------------------------------------------------------------------

    def explain(self, error: BaseException) -> BaseException:
        if isinstance(error, NotCommitted):
            assert error.__cause__ is not None
            error = error.__cause__
        # A task group has wrapped the errors of its tasks. The first has ended the others.
        cause = _first_leaf(error)
        verdict = judge(self.phase, self._symptoms(cause))
        if verdict is Verdict.OWN_ERROR:
            return error
        explained: Exception
        if verdict is Verdict.MISCONFIGURED:
            explained = self._misconfigured(_describe(cause))
        elif verdict is Verdict.HELD_TOO_LONG:
            explained = self._undone(
                f"it has held its transaction for over {self._ask_timeout:g} s, the node's ask_timeout, and the server "
                f"has ended it ({_describe(cause)}). Make asks and slow calls before context.transaction()"
            )
        elif verdict is Verdict.TIMED_OUT:
            explained = self._undone(
                f"its transaction has exceeded PostgreSQL's transaction_timeout ({_describe(cause)}). Do less in one "
                f"turn, or raise that setting"
            )
        else:
            advice = self._turn.retry_advice.capitalize()
            why = _describe(cause)
            if self._connected_at == math.inf and (isinstance(cause, TimeoutError) or sources.is_pool_timeout(cause)):
                why = f"the application's pool gave it no connection in time: {why}"
            explained = mark_interruption(self._undone(f"its transaction was cut short ({why}). {advice}"))
        explained.__cause__ = error
        return explained

    def _symptoms(self, error: BaseException) -> Symptoms:
        is_from_library = sources.is_database_error(error)
        is_disconnected = self._driver.is_disconnected if self._closing is None else self._was_disconnected
        if self.phase is Phase.OPENING:
            is_lost = sources.is_failure_to_connect(error) or (is_from_library and is_disconnected)
        elif self.phase is Phase.HANDLING:
            # The handler may also talk to other servers. And its own timeout makes SQLAlchemy close the connection.
            is_from_socket = isinstance(error, OSError) and not isinstance(error, TimeoutError)
            is_lost = is_disconnected and (is_from_library or is_from_socket)
        else:
            is_lost = is_disconnected or isinstance(error, ConnectionError | TimeoutError)
        held = 0.0 if self._begun_at is None else (self._handler_ended_at or monotonic()) - self._begun_at
        age = min(monotonic(), self._returned_at) - self._connected_at
        return Symptoms(
            sqlstate=sources.sqlstate_of(error) if is_from_library else "",
            # ringcast's own errors have their explanation, and a cancellation needs none.
            is_connection_lost=is_lost and isinstance(error, Exception) and not isinstance(error, RingcastError),
            is_pool_timeout=sources.is_pool_timeout(error),
            is_past_idle_limit=held >= self._ask_timeout and not self._watch.has_cut,
            is_past_time_limit=age >= self._time_limit and not (self._has_cut or self._watch.has_cut),
            closing_sqlstate=sources.sqlstate_of_disconnection(error),
        )

    def _undone(self, why: str) -> StoreError:
        turn = self._turn
        certainty = MAYBE_EXECUTED if turn.is_partly_saved else NOT_SENT
        return self._cell.failure(
            f"{self._cell.name}.{turn.method} is {turn.undone_phrase}, because {why}", certainty=certainty
        )

    def _misconfigured(self, why: str) -> ConfigError:
        return ConfigError(
            f"{self._cell.name}.{self._turn.method} is {self._turn.undone_phrase}, because the connection of "
            f"context.transaction() cannot write the actor's state: {why}. It must lead to the database of "
            f"{self._store.name}, as a role with SELECT, INSERT, UPDATE and DELETE on ringcast's tables. If the "
            "handler uses SET ROLE, grant that role nothing: flush, and run RESET ROLE before the handler ends"
        )

    async def abort(self) -> None:
        self._leave()
        if self.phase is not Phase.OPENING:  # or else the task in `open` sees that it is too late, and closes
            await self._close()

    def _leave(self) -> None:
        cell = self._cell
        self._watch.stop()
        cell.leave(self)
        if cell.row.writer is self:
            cell.row.writer = cell.store

    async def _close(self) -> None:
        """Give the connection back. A cancellation waits for that, or the pool would lose the connection for good."""
        if self._closing is None:
            self._was_disconnected = self._driver.is_disconnected
            self._returned_at = monotonic()
            if self._was_disconnected:  # The reason may be a limit that has changed.
                self._pools.time_limits.pop(self._handler_name, None)
            # The task must not count as one that the handler has started.
            self._closing = self._cell.host.loop.create_task(self._close_driver(), context=Context())
        await finish_despite_cancellation(self._closing)

    async def _close_driver(self) -> None:
        try:
            # The timeout is for a session that has no connection to cut.
            async with asyncio.timeout(2 * self.idle_seconds):
                with self._disconnecting_after(self.idle_seconds):
                    await self._driver.close()
        except Exception as error:  # the turn's outcome does not depend on it
            what = "the session of a turn's transaction did not close cleanly"
            self._cell.host.log.warning(what, actor=self._cell.name, error=_describe(error))

    def _cut(self) -> None:
        self._has_cut = True
        self._driver.disconnect()

    @contextlib.contextmanager
    def _disconnecting_after(self, seconds: float) -> Generator[None]:
        """Cut the connection if a block takes too long. Cancelling it would make a driver wait for the server again."""
        timer = self._cell.host.loop.call_later(seconds, self._cut, context=Context())
        try:
            yield
        finally:
            timer.cancel()


def _first_leaf(error: BaseException) -> BaseException:
    while isinstance(error, ExceptionGroup):
        error = cast("ExceptionGroup[Exception]", error).exceptions[0]
    return error


def _describe(error: BaseException) -> str:
    error = sources.original(error)
    text = str(error).strip().partition("\n")[0]
    return f"{type(error).__name__}: {text}" if text else type(error).__name__
