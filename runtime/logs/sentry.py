"""Carries what Sentry knows about an exception from where it is raised to where it is logged.

A job raises in a worker process, or in a task of its own. Only later does the node decide whether that is an error:
another attempt may follow, or a caller may get the exception. So `describe` turns the frames and the scope into plain
data and sends nothing. If the node then logs an error, `adding_details` puts that data into the event which the log
record becomes. There is thus one event, and the node's filters and ``before_send`` apply to it.

Sentry's SDK is used only if the application has imported it. Nothing here raises because of it.

If structlog is routed through `logging`, Sentry 2 gets the processed event. Sentry 3 gets an event only if the
processors leave the text of the error and its causes whole, and then only the unchanged fields. Local variables follow
Sentry's own settings.
"""

import contextlib
import importlib
import json
import sys
from collections.abc import Generator
from typing import Any

from .reporters import reporting_to

EventDetails = dict[str, Any]
"""Fields of a Sentry event, as values of JSON's types. It is empty if the application's code has dropped the event."""

_MERGED_FIELDS = ("tags", "contexts", "extra", "_meta")
"""The fields in which the node's entries stay, unless the details have the same key."""


def active_sdk() -> Any:
    """Return the module ``sentry_sdk`` if this process has a client of it, and otherwise None."""
    sentry: Any = sys.modules.get("sentry_sdk")
    # Version 1 has no scopes of this kind, and another thread may be in the middle of the import.
    if not hasattr(sentry, "get_client") or not sentry.get_client().is_active():
        return None
    return sentry


@contextlib.contextmanager
def own_scope(tags: dict[str, str]) -> Generator[None]:
    """Keep the tags, the user and the breadcrumbs of a block apart from those of all other code."""
    sentry = active_sdk()
    if sentry is None:
        yield
        return

    def add_tags(event: dict[str, Any], _hint: object) -> dict[str, Any]:
        return _with_tags(event, tags)

    isolation = sentry.isolation_scope()
    scope = isolation.__enter__()
    try:
        scope.clear_breadcrumbs()
        scope.add_event_processor(add_tags)
        yield
    finally:
        with contextlib.suppress(ValueError):  # The garbage collector closes an abandoned coroutine in another context.
            isolation.__exit__(None, None, None)


def _with_tags(event: dict[str, Any], tags: dict[str, str]) -> dict[str, Any]:
    """Add tags to an event. The application may have its own of the same names, and those stay."""
    return event | {"tags": tags | event.get("tags", {})}


def describe(error: BaseException) -> EventDetails | None:
    """Return an exception's frames and the present scope, or None if this process has no client."""
    sentry = active_sdk()
    if sentry is None:
        return None
    attributes = dict(vars(error))
    details = None  # If the SDK fails, the event gets its frames from the text of the traceback.
    with reporting_to("Sentry"):
        details = _event_of(sentry, error)
    # The SDK marks an exception that it has seen. That mark would travel, and hide the event on the node.
    for name in vars(error).keys() - attributes.keys():
        del vars(error)[name]
    return details


def _event_of(sentry: Any, error: BaseException) -> EventDetails:
    options = sentry.get_client().options
    # Without the options, version 2 includes local variables whatever they say. Version 3 looks them up itself.
    for_version_2 = {"client_options": options} if sentry.VERSION.startswith("2.") else {}
    event, hint = importlib.import_module("sentry_sdk.utils").event_from_exception(
        error, mechanism={"type": "ringcast", "handled": False}, **for_version_2
    )
    merged = sentry.Scope()
    for scope in (sentry.get_global_scope(), sentry.get_isolation_scope(), sentry.get_current_scope()):
        merged.update_from_scope(scope)
    # This runs the event processors. One of them drops an exception that the job has already reported itself.
    event = merged.apply_to_event(event, hint, options)
    if event is None:
        return {}
    limits = {name: options.get(name) for name in ("max_request_body_size", "max_value_length", "custom_repr")}
    serialized = importlib.import_module("sentry_sdk.serializer").serialize(event, **limits)
    # That leaves subclasses of `str` and `int` as they are, and the node may be unable to import those.
    details: EventDetails = json.loads(json.dumps(serialized))
    return details


@contextlib.contextmanager
def adding_details(details: EventDetails | None, tags: dict[str, str], message: str) -> Generator[None]:
    """Complete the event of an exception that the block logs.

    Args:
        details: What `describe` has returned where the exception was raised.
        tags: They are added even without details.
        message: The text of the original exception. The logged one is a copy, which may have lost it.
    """
    sentry = active_sdk()
    if sentry is None:
        yield
        return

    def complete(event: dict[str, Any], _exc_info: object) -> dict[str, Any] | None:
        event = _with_tags(event, tags)
        if details is None:
            event["exception"]["values"][-1]["value"] = message
            return event
        if not details:
            return None
        merged = {name: {**event.get(name, {}), **details[name]} for name in _MERGED_FIELDS if name in details}
        return event | details | merged

    with sentry.new_scope() as scope:
        # Error processors run before all event processors, so those which remove private data see the details too.
        scope.add_error_processor(complete)
        yield
