"""Checks a call against the ``Class.method`` patterns in the certificate of a client or a limited node."""

from ringcast.errors import NotAllowed
from ringcast.security.identity import Identity
from ringcast.security.patterns import allows_names, last_part, wider_pattern


def check_allowed(caller: Identity, class_name: str, method: str) -> None:
    """Check that the caller's patterns allow a method of a class. A caller without patterns may call anything.

    Raises:
        NotAllowed: If no pattern matches. The error lists the patterns.
    """
    if caller.may(class_name, method):
        return
    patterns = caller.allow or ()
    why = _refusal_text(caller, f"{short_name(class_name)}.{method}")
    wider = wider_pattern(patterns, class_name)
    if wider:
        why += f"; for all classes of that package, issue it with --allow {wider!r}"
    raise NotAllowed(why)


def check_topic(caller: Identity, key: object, method: str) -> tuple[str, str]:
    """Check a client's call to the endpoint of a topic or queue, for which patterns have the form ``topic.right``.

    Returns:
        The topic's name, which is the first part of the endpoint's key, and the right, which ends the method's name.

    Raises:
        NotAllowed: If no pattern matches, or the key is not that of an endpoint.
    """
    match key:
        case (str() as topic, str()):
            right = method.rpartition("_")[2]
            if caller.allow is None or any(allows_names(pattern, (topic,), right) for pattern in caller.allow):
                return topic, right
            raise NotAllowed(_refusal_text(caller, f"{topic}.{right}"))
        case _:
            raise NotAllowed(f"{key!r:.100} does not name a topic: use client.topic(…)")


def short_name(class_name: str) -> str:
    """Return the short class name that patterns may use: ``Cart`` for ``shop.carts:Cart``."""
    return last_part(class_name)


def _refusal_text(caller: Identity, wanted: str) -> str:
    patterns = ", ".join(caller.allow or ()) or "nothing"
    return f"the credential of {caller.role} {caller.name} allows {patterns}; not {wanted}"
