"""The signals to send about a task. On Django 6, the backport has signals of its own beside Django's."""

import sys
from typing import Any

from .library import signals as _own


def signals_named(name: str, sender: type) -> list[Any]:
    """Return the signals that reach every receiver of `task_enqueued`, `task_started` or `task_finished`."""
    if not hasattr(_own, name):  # The backport 0.7 has no `task_started`.
        return []
    own = getattr(_own, name)
    backport = getattr(sys.modules.get("django_tasks.signals"), name, own)
    if backport is own:
        return [own]
    # The backport's own receivers only log, as Django's do. Alone, they would just repeat each line and traceback.
    reached = _receivers(own, sender)
    others = [each for each in _receivers(backport, sender) if each not in reached and not _is_the_backports(each)]
    return [own, backport] if others else [own]


def _receivers(signal: Any, sender: type) -> list[object]:
    plain, asynchronous = signal._live_receivers(sender)  # Django has no public way to list them.
    return [*plain, *asynchronous]


def _is_the_backports(receiver: object) -> bool:
    return getattr(receiver, "__module__", "").startswith("django_tasks.")
