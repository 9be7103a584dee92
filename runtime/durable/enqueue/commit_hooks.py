"""Runs a callback when a session commits. The memory store needs this, as it is in no database's transaction."""

import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from ringcast.errors import ConfigError

from .connections import adapt, is_instance, unscoped
from .sender import Item

_HOOKS = "_ringcast_commit_hooks"
"""The attribute of a session that holds its hooks."""


class _PendingSend(NamedTuple):
    item: Item
    store: Callable[[], None]


def on_commit(session: Any, item: Item, store: Callable[[], None]) -> None:
    """Call `store` to store a message if and when the session's present transaction commits.

    Raises:
        ConfigError: If the session is neither SQLAlchemy's, nor a fake with async ``commit`` and ``close``.
    """
    session = _hook_holder(session)
    hooks_class: type[_SQLAlchemyHooks | _FakeHooks]
    if is_instance(session, "sqlalchemy.orm", "Session"):
        hooks_class = _SQLAlchemyHooks
    elif adapt(session) is None and is_fake(session):
        hooks_class = _FakeHooks
    else:
        raise ConfigError(
            f"the memory store cannot tell when a {type(session).__qualname__} commits. Give send a session of "
            "SQLAlchemy, or a fake with async commit() and close() and without __slots__; or test with "
            "Node(store='postgresql://…')"
        )
    if _HOOKS not in vars(session):
        setattr(session, _HOOKS, hooks_class(session))
    getattr(session, _HOOKS).add(session, _PendingSend(item, store))


def pending_items(session: Any) -> list[Item]:
    """Return the messages that wait for the session's commit, oldest first."""
    hooks = getattr(_hook_holder(session), "__dict__", {}).get(_HOOKS)
    return [] if hooks is None else [send.item for send in hooks.pending()]


def _hook_holder(session: Any) -> Any:
    session = unscoped(session)
    return session.sync_session if is_instance(session, "sqlalchemy.ext.asyncio", "AsyncSession") else session


def is_fake(session: object) -> bool:
    """Return whether an object can stand in for a session in a test."""
    methods = getattr(session, "commit", None), getattr(session, "close", None)
    return all(map(inspect.iscoroutinefunction, methods)) and hasattr(session, "__dict__")


class _FakeHooks:
    """Wraps the methods of one fake session."""

    def __init__(self, session: Any) -> None:
        self._sends: list[_PendingSend] = []
        for name in ("commit", "rollback", "close"):
            if inspect.iscoroutinefunction(method := getattr(session, name, None)):
                setattr(session, name, self._ending_with(method, is_commit=name == "commit"))

    def add(self, session: Any, send: _PendingSend) -> None:
        self._sends.append(send)

    def pending(self) -> list[_PendingSend]:
        return self._sends

    def _ending_with(self, method: Callable[..., Awaitable[Any]], *, is_commit: bool) -> Callable[..., Awaitable[Any]]:
        async def end_transaction(*args: Any, **kwargs: Any) -> Any:
            sends = self._sends
            self._sends = []
            result = await method(*args, **kwargs)
            if is_commit:
                for send in sends:
                    send.store()
            return result

        return end_transaction


class _SQLAlchemyHooks:
    """Follows the transaction and the savepoints of one session."""

    def __init__(self, session: Any) -> None:
        self._sends: dict[Any, list[_PendingSend]] = {}
        """By the transaction or savepoint that they depend on."""
        listen = sys.modules["sqlalchemy"].event.listen
        listen(session, "after_commit", self._committed)
        listen(session, "after_transaction_end", self._ended)

    def add(self, session: Any, send: _PendingSend) -> None:
        transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
        self._sends.setdefault(transaction, []).append(send)

    def pending(self) -> list[_PendingSend]:
        return [send for sends in self._sends.values() for send in sends]

    def _committed(self, session: Any) -> None:
        if (savepoint := session.get_nested_transaction()) is not None:  # the event also reports a released savepoint
            self._sends.setdefault(savepoint.parent, []).extend(self._sends.pop(savepoint, ()))
            return
        for send in self._sends.pop(session.get_transaction(), ()):
            send.store()

    def _ended(self, session: Any, transaction: Any) -> None:
        self._sends.pop(transaction, None)
