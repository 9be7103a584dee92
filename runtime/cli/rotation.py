"""The three steps that rotate the cluster's key without downtime.

    add       all nodes accept a new key
    promote   the new key signs certificates and encrypts datagrams
    drop      the old key is no longer accepted

The secret file alone determines the next step, so any operator with the file can continue a rotation. With one key, the
next step is add. If the newest key is not first, it is promote. Otherwise it is drop.

A step is refused until every live node has applied the previous one, because a lagging node would be cut off. A node
that does not answer counts as lagging.
"""

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ringcast.errors import ConfigError
from ringcast.security.private import write_private
from ringcast.security.secret import Key, Secret, new_key
from ringcast.system.locks import replacing

from .inquiry import Answer, NoAnswerError


class Step(enum.Enum):
    """A step of a key rotation."""

    ADD = "add"
    PROMOTE = "promote"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class Behind:
    """A live node that has not loaded the current secret file."""

    node: str
    address: str
    reason: str
    is_silent: bool = field(default=False, compare=False)  # `reason` says so too


def newest(secret: Secret) -> Key:
    """Return the most recently created key."""
    return max(secret.keys, key=lambda key: key.made)


def next_step(secret: Secret) -> Step:
    """Return the next rotation step for a secret."""
    if len(secret.keys) == 1:
        return Step.ADD
    return Step.DROP if secret.signing == newest(secret) else Step.PROMOTE


def changed(secret: Secret, now: float) -> Secret:
    """Return the secret after the next step; `now` is in seconds since 1970."""
    match next_step(secret):
        case Step.ADD:
            # Keys are ordered by creation time, so the new key must be later even if the clock is wrong.
            return Secret((*secret.keys, new_key(max(now, secret.signing.made + 1))))
        case Step.PROMOTE:
            first = newest(secret)
            return Secret((first, *(key for key in secret.keys if key != first)))
        case Step.DROP:
            return Secret((secret.signing,))


def behind(secret: Secret, replies: Iterable[tuple[Mapping[str, Any], Answer | NoAnswerError]]) -> list[Behind]:
    """Return the nodes that have not applied the last step.

    Args:
        secret: The current content of the secret file.
        replies: Each member with its answer to ``status``.
    """
    lagging: list[Behind] = []
    for member, answer in replies:
        if (reason := _reason(secret, answer)) is not None:
            is_silent = isinstance(answer, NoAnswerError)
            lagging.append(Behind(member["id"], member["address"], reason, is_silent))
    return lagging


def _reason(secret: Secret, answer: Answer | NoAnswerError) -> str | None:
    if isinstance(answer, NoAnswerError):
        return f"does not answer, and may use the old key: {answer}"
    has = answer["secret"]
    new = newest(secret).id
    match next_step(secret):
        case Step.ADD if has["accepts"] != [new]:
            return f"still accepts {', '.join(key for key in has['accepts'] if key != new)}"
        case Step.PROMOTE if new not in has["accepts"]:
            return f"does not accept the new key {new} yet"
        case Step.DROP if has["signs"] != new:
            return f"still signs with {has['signs']}"
        case _:
            return None


def replace_secret(path: Path, old: Secret, new: Secret) -> None:
    """Write `new` to the secret file, provided that the file still holds `old`.

    Raises:
        ConfigError: If the file was changed concurrently, or cannot be written.
    """
    with replacing(path) as has_turn:  # a second writer waits here, then fails the check below
        if not has_turn or Secret.read(path) != old:
            raise ConfigError(f"{path} was changed meanwhile; look at it with `ringcast secret show {path}`")
        write_private(path, new.render())
