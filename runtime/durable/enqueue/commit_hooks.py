"""Runs a callback when a session commits. The memory store needs this, as it is in no database's transaction."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast.errors import ConfigError

from .connections import adapt, is_instance, unscoped

Callback = Callable[[], None]

_HOOKS = "_ringcast_commit_hooks"
"""The attribute of a session that holds its hooks."""


def on_commit(session: Any, callback: Callback) -> None:
    """Call `callback` if and when the session's present transaction commits.

    Raises:
        ConfigError: If the session is neither SQLAlchemy's, nor a fake with async ``commit`` and ``close``.
    """
    session = unscoped(session)
    if is_instance(session, "sqlalchemy.ext.asyncio", "AsyncSession"):
        session = session.sync_session
    hooks_class: type[_SQLAlchemyHooks | _FakeHooks]
    if is_instance(session, "sqlalchemy.orm", "Session"):
        hooks_class = _SQLAlchemyHooks
    elif adapt(session) is None and _is_fake(session):
        hooks_class = _FakeHooks
    else:
        raise ConfigError(
            f"the memory store cannot tell when a {type(session).__qualname__} commits. Give send a session of "
            "SQLAlchemy, or a fake with async commit() and close() and without __slots__; or test with "
            "Node(store='postgresql://…')"
        )
    if _HOOKS not in vars(session):
        setattr(session, _HOOKS, hooks_class(session))
    getattr(session, _HOOKS).add(session, callback)


def _is_fake(session: object) -> bool:
    methods = getattr(session, "commit", None), getattr(session, "close", None)
    return all(map(inspect.iscoroutinefunction, methods)) and hasattr(session, "__dict__")


class _FakeHooks:
    """Wraps the methods of one fake session."""

    def __init__(self, session: Any) -> None:
        self._callbacks: list[Callback] = []
        for name in ("commit", "rollback", "close"):
            if inspect.iscoroutinefunction(method := getattr(session, name, None)):
                setattr(session, name, self._ending_with(method, is_commit=name == "commit"))

    def add(self, session: Any, callback: Callback) -> None:
        self._callbacks.append(callback)

    def _ending_with(self, method: Callable[..., Awaitable[Any]], *, is_commit: bool) -> Callable[..., Awaitable[Any]]:
        async def end_transaction(*args: Any, **kwargs: Any) -> Any:
            callbacks = self._callbacks
            self._callbacks = []
            result = await method(*args, **kwargs)
            if is_commit:
                for callback in callbacks:
                    callback()
            return result

        return end_transaction


class _SQLAlchemyHooks:
    """Follows the transaction and the savepoints of one session."""

    def __init__(self, session: Any) -> None:
        self._callbacks: dict[Any, list[Callback]] = {}
        """By the transaction or savepoint that they depend on."""
        listen = sys.modules["sqlalchemy"].event.listen
        listen(session, "after_commit", self._committed)
        listen(session, "after_transaction_end", self._ended)

    def add(self, session: Any, callback: Callback) -> None:
        transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
        self._callbacks.setdefault(transaction, []).append(callback)

    def _committed(self, session: Any) -> None:
        if (savepoint := session.get_nested_transaction()) is not None:  # the event also reports a released savepoint
            self._callbacks.setdefault(savepoint.parent, []).extend(self._callbacks.pop(savepoint, ()))
            return
        for callback in self._callbacks.pop(session.get_transaction(), ()):
            callback()

    def _ended(self, session: Any, transaction: Any) -> None:
        self._callbacks.pop(transaction, None)
