"""`send`: inserts a job on Django's connection. Unlike a client, it needs no secret and no address of a node."""

import asyncio
import functools
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.db import connection, connections

from ringcast.errors import NOT_SENT, ConfigError, StoreError

from ..actors.actor import Actor
from ..actors.ref import ActorRef
from ..actors.unpickled import LateCaller
from ..runtime.clients.enqueue import ClientSender
from ..runtime.codec.codec import Codec
from ..runtime.durable.enqueue.connections import ApplicationConnection
from ..runtime.durable.enqueue.sender import Inserter, find_in_catalog, require_connection, run_blocking
from ..runtime.jobs.definition import JobFunction, require_job
from ..runtime.stores.enqueue_statements import DATABASE, Location
from ._carrying import values_to_send
from ._database import SCHEMA, named_store

if TYPE_CHECKING:
    from ..runtime.jobs.stored_job import StoredJob


_WITHOUT_TRANSACTION = (
    "To enqueue after the commit instead, give the job expose=True, and call ringcast.connect().enqueue(job, …) from "
    "transaction.on_commit"
)


def send[**P](job: JobFunction[P, object, object], /, *args: P.args, **kwargs: P.kwargs) -> str:
    """Enqueue a job in the current transaction of Django's default database, and return the job's id.

    The job runs if and only if the transaction commits. Outside ``atomic``, it is committed at once. No node is
    contacted, so none has to be running. In async code, call this through ``sync_to_async``.

    With the setting ``RINGCAST_EAGER``, the job instead runs in this thread after the commit, and may raise there.

    Raises:
        TypeError: If `job` is not a job, or the arguments do not match its parameters.
        CodecError: If an argument cannot be stored.
        ConfigError: If Django's database is not PostgreSQL, lacks the tables, or is not the store. Also if only
            another database is in ``atomic``.
        StoreError: If the arguments are too large, or the store of ``RINGCAST_STORE`` cannot be reached.
    """
    require_job(job, "send")
    job._check_arguments(args, kwargs)
    require_default_transaction(job.name)
    if is_eager():
        from ._eager import EagerJob

        id = job._new_id()
        EagerJob(job, id, args, job._with_delay(kwargs)).run_after_commit()
        return id
    if connection.vendor != "postgresql":
        raise ConfigError(
            f"send cannot enqueue {job.name} in a transaction of {connection.display_name}: use PostgreSQL as "
            f"DATABASES['default'], or set RINGCAST_EAGER = True for development. {_WITHOUT_TRANSACTION}"
        )
    return _sender_for(named_store()).send_blocking(connection, job, args, kwargs, owner="")


def is_eager() -> bool:
    """Return the present value of the setting ``RINGCAST_EAGER``. Raise `ConfigError` unless it is a bool."""
    value: object = getattr(settings, "RINGCAST_EAGER", False)
    if not isinstance(value, bool):
        raise ConfigError(
            f"the setting RINGCAST_EAGER = {value!r}: it takes True or False. To read it from the environment, write "
            'RINGCAST_EAGER = os.environ.get("EAGER") == "True"'
        )
    return value


def require_default_transaction(name: str) -> None:
    """Raise `ConfigError` if only another database is in ``atomic``, whose rollback the job `name` would survive."""
    others = [other.alias for other in connections.all(initialized_only=True) if _is_in_atomic(other)]
    if not others or _is_in_atomic(connection):
        return
    if connection.in_atomic_block or connection.get_autocommit():  # Otherwise the application commits by hand.
        raise ConfigError(
            f"{name} cannot be enqueued inside atomic(using={others[0]!r}) alone: jobs belong to the default database, "
            f"so it would survive a rollback. Enqueue it from transaction.on_commit(…, using={others[0]!r})"
        )


def _is_in_atomic(database: Any) -> bool:
    """Return whether the application has entered ``atomic``. The blocks around a ``TestCase`` do not count."""
    return any(not block._from_testcase for block in database.atomic_blocks)


def new_codec() -> Codec:
    """Return a codec for stored values. It serves one thread."""
    return Codec(
        allow_pickle=False,
        ref_type=ActorRef,
        ref_to_wire=lambda ref: [ref._type_name, ref._key, ref._node],
        ref_from_wire=lambda parts: ActorRef(LateCaller(None, None), *parts),
        actor_type=Actor,
        is_for_store=True,
    )


def find_sent_job(names: Sequence[str], id: str) -> StoredJob | None:
    """Read a job of one of the named functions on Django's connection. Raise `ConfigError` as `send` does."""
    from ..runtime.jobs.stored_job import StoredJobReader  # Only the backend for tasks needs it.

    if connection.vendor != "postgresql":
        return None  # Nothing can have been sent.
    location = run_blocking(_inserter_for(named_store()).location(require_connection(connection)))
    return StoredJobReader(_fetch, location.schema, new_codec()).find(names, id)


def _fetch(statement: str, parameters: list[Any]) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return list(cursor.fetchall())


@functools.cache
def _sender_for(address: str | None) -> ClientSender:
    return ClientSender(new_codec, _inserter_for(address), carried=functools.partial(values_to_send, new_codec))


@functools.cache
def _inserter_for(address: str | None) -> Inserter:
    """Return the inserter for a value of ``RINGCAST_STORE``. It remembers where the store's table is."""
    return Inserter(_locate if address is None else functools.partial(_locate_named, address))


async def _locate(database: ApplicationConnection) -> Location:
    try:
        return await find_in_catalog(database, SCHEMA)
    except ConfigError:
        raise ConfigError(
            "send has found no ringcast tables in Django's database: add 'ringcast.django' to INSTALLED_APPS, and "
            "run `manage.py migrate`"
        ) from None


async def _locate_named(address: str, database: ApplicationConnection) -> Location:
    """Return where the store at an address is, provided that this is Django's database.

    The address may lead there by another name or role, so the store is asked. Django's catalog alone would not do: it
    may show the tables of an earlier ``migrate``, from which no node reads.
    """
    from ..runtime.durable.enqueue.feature import enqueued_in
    from ..runtime.node.store_option import store_option

    store = store_option(address, cluster="", is_local=True)
    assert not callable(store), "an address gives a store"
    locate = getattr(enqueued_in(store), "locate_unopened", None)  # only PostgreSQL has it
    ((own_database,),) = await database.fetch(f"SELECT {DATABASE}")
    try:
        with ThreadPoolExecutor(1) as thread:  # `asyncio.run` would unset this thread's event loop
            location: Location | None = None if locate is None else thread.submit(asyncio.run, locate()).result()
    except StoreError as error:
        what = f"send cannot tell whether RINGCAST_STORE names Django's database: {error.args[0]}"
        raise StoreError(f"{what}. Unset that variable to use Django's database", certainty=NOT_SENT) from error
    if location is None or location.database != own_database:
        raise ConfigError(
            f"send needs the store in Django's database, but RINGCAST_STORE names {store.name}, which is another "
            f"or has no tables yet: unset that variable, and run `manage.py migrate`. {_WITHOUT_TRANSACTION}"
        )
    return location
