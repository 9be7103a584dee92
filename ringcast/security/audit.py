"""The audit log: who was admitted or refused, and who drained, dissolved, rotated or issued what.

Each event is one line of JSON. It is appended to the file in ``RINGCAST_AUDIT_LOG`` (``-`` for stderr), and passed to
the handlers of the standard library's logger ``ringcast.audit``. With neither, nothing is recorded.

These are the events, with their fields and who writes them. *operator* stands for `node`, `who`, `address` and `by`.

* `node admitted`, `node left`, `node lost`: `node`, `who`, `address`. Written by every member.
* `client admitted`: `node`, `who`, `address`. Written by the node that was contacted.
* `node refused`, `client refused`, `command refused`: `node`, `address`, `reason`, and `who` if known. Written by the
  node that was contacted.
* `call refused`: `node`, `who`, `reason`. Written by the node that applied the rule.
* `action begun`, `action failed`: `action`, those fields of its own event that are known beforehand, and the `reason`
  of a failure. Written by whoever carries out the action.
* `states found`, `states exported`: *operator*, `actor_class`, `index`, `count`. Written by a host of the class, for
  each page.
* `run shown`, when a command asks for a run's values: *operator*, `row`, `run`. Written by a host of its class.
* `logs shown`, `profile taken`: *operator*. Written by each node, once for each command.
* `state shown`, `state deleted`, `actor erased`: *operator*, `actor`. Written by the actor's owner.
* `approval granted`, `approval denied`: `node`, `who`, `by`, `actor`, `ids`, `step`; `address` for a command. Written
  by the actor's owner.
* `runs changed`: *operator*, `actor_class`, `change`, `count`. Written by each node that has changed a batch of
  selected runs.
* `queue paused`, `queue resumed`: *operator*, `job_queue`. Written by the job queue's owner.
* `job started`: *operator*, `actor_class`, `ids`. Written by a host of the job.
* `run cancelled`, `run retried`, `run dropped`: *operator*, `actor`, `ids`, `step`. Written by the actor's owner.
* `messages shown`, `messages retried`, `messages dropped`: *operator*, `ids`. Written by each node.
* `failed items shown`, `items retried`, `items dropped`, `queue cleared`: *operator*, `queue`, `count`. Written by the
  node that was contacted.
* `actor restarted`, `actor stopped`: *operator*, `actor`, `force`. Written by the actor's node, if it has one.
* `checkpoint shown`, `checkpoint deleted`, `checkpoints backed up` (for each page), `checkpoints restored`: *operator*,
  and `actor` or `count`. Written by a node that hosts actors.
* `node drained`, `node dissolved`: *operator*. Written by that node.
* `release deployed`: *operator*, `release`. Written by each worker, before it restarts.
* `release taken`: `node`, `release`. Written by a worker that catches up by itself.
* `store read`: `node`, `who`, `address`. Written by the node whose SQLite file another machine checks for a deployment.
* `keys changed`: `node`, `signs`, `accepts`. Written by each node that loads a rotated secret.
* `secret rotated`: `by`, `file`, `step`, `key` (its id). Written by the command.
* `credential issued`: `by`, `who`, `allow`, `until`, `key`. Written by the command.

An operator's action is recorded before it is carried out. `ringcast state`, `queue`, `restart` and `secret` write
`action begun`, and then the action's own event or `action failed`. An action without its own event may still have taken
effect, wholly or in part. For a queue, `action begun` goes to the node's stderr and to the handlers, so that the file
has one line for each action. `node drained` and `node dissolved` are themselves written first. `ringcast store`
contacts no node, and is not recorded.

`who` comes from a certificate. `by` is the `user@host` that the command reports, and is not verified. A process records
100 refusals of each kind per minute; the next one that it records counts the rest as `skipped`. Events are written on
the event loop, so use a local file or a `QueueHandler`.
"""

import contextlib
import json
import logging
import os
import socket
import sys
from collections.abc import Generator
from datetime import UTC, datetime
from time import monotonic

from ringcast.errors import ConfigError
from ringcast.logger import get_logger
from ringcast.system.files import append
from ringcast.system.private import user_name

from .variables import variable

REFUSALS_MAX, PERIOD = 100, 60.0
"""Strangers can cause refusals at will, so a process records at most this many of each event in this many seconds."""
TEXT_MAX = 500

_logger = logging.getLogger("ringcast.audit")
_periods: dict[str, tuple[float, int]] = {}
"""For each limited event, the start of its current period and its count in that period."""


def audit(event: str, **fields: object) -> None:
    """Record an event. Fields that are None are left out, and all but numbers become text. Never raises."""
    _record(variable("RINGCAST_AUDIT_LOG"), event, fields)


def _record(path: str | None, event: str, fields: dict[str, object]) -> None:
    if path is None and not _logger.handlers:
        return
    entry: dict[str, object] = {"time": datetime.now(UTC).isoformat(timespec="milliseconds"), "event": event}
    for name, value in fields.items():
        if value is not None:
            entry[name] = value if isinstance(value, int) else str(value)[:TEXT_MAX]
    line = json.dumps(entry)
    record = _logger.makeRecord(_logger.name, logging.INFO, __file__, 0, line, (), None, extra={"audit": entry})
    for handler in _logger.handlers:  # regardless of log levels, and without the root logger's handlers
        with contextlib.suppress(Exception):
            handler.handle(record)
    try:
        _append(path, line + "\n")
    except OSError as error:
        log = get_logger("ringcast").bind(node=fields.get("node"))
        log.error("the audit log cannot be written", error=str(error), entry=line)


@contextlib.contextmanager
def audited(action: str, event: str, **fields: object) -> Generator[dict[str, object]]:
    """Record an operator's action before it acts, because it may stop halfway. Then record `event`, or its failure.

    Programs rely on the file having one line for each action on a queue, with the ``count`` that only its end knows. So
    the beginning of such an action goes to stderr instead of the file.

    Yields:
        The fields of `event`, to which the block may add its results.
    """
    path = variable("RINGCAST_AUDIT_LOG")
    _record("-" if path is not None and "queue" in fields else path, "action begun", {"action": action, **fields})
    try:
        yield fields
    except BaseException as error:
        audit("action failed", action=action, **fields, reason=str(error) or type(error).__name__)
        raise
    audit(event, **fields)


def audit_refusal(event: str, **fields: object) -> None:
    """Record a refusal, within the rate limit. The first one of a period has ``skipped`` if some were left out."""
    now = monotonic()
    began, count = _periods.get(event, (now, 0))
    skipped = 0
    if not 0 <= now - began < PERIOD:
        began, count, skipped = now, 0, max(count - REFUSALS_MAX, 0)
    _periods[event] = began, count + 1
    if count < REFUSALS_MAX:
        audit(event, **fields, skipped=skipped or None)


def check_audit_log() -> None:
    """Create the configured file.

    Raises:
        ConfigError: If it cannot be written.
    """
    try:
        _append(variable("RINGCAST_AUDIT_LOG"), "")
    except OSError as error:
        raise ConfigError(f"RINGCAST_AUDIT_LOG cannot be written: {error}; name a writable file, or -") from None


def operator() -> str:
    """Return ``user@host`` for the person who runs a command, as the environment states it."""
    return f"{user_name()}@{socket.gethostname()}"


def _append(path: str | None, text: str) -> None:
    """Append in one write to a freshly opened file, so that processes can share it and it can be rotated."""
    if path == "-":
        sys.stderr.write(text)
    elif path is not None:
        append(os.path.expanduser(path), text.encode())
