"""Makes the idempotency keys that the program has not asked for; see `patient_calls`.

A handler that an outage interrupts runs again under the same automatic key, and repeats its own calls. So the key of
such a *nested* call is derived from the handler's, the callee, and the number of the handler's calls to that callee.
That happens on every node, since it is the lender's own handlers that its outage interrupts.
"""

import hashlib
import os
from typing import Final

from ...actors.messages import Message
from ...actors.patience import AUTOMATIC_KEY, FIRST_ATTEMPT
from ...actors.ref import ActorRef
from ...actors.run_operations import split_operation
from ...actors.turn import Turn
from ..activation.messages.idempotency import IdempotentCall
from ..links.calls import is_application_class

_KEY_BYTES: Final = 12


def takes_automatic_key(message: Message) -> bool:
    """Return whether a key makes a call take effect once, and changes nothing else about it."""
    options = message.options
    if not message.is_transaction or message.is_side or message.streams or options.cancellable:
        return False
    # The key of a request of a run's handle would become that handle's id, and hide the run from clients.
    _, operation = split_operation(message.name)
    return operation is None and is_application_class(message.class_name)


def random_key() -> str:
    """Return a new automatic key, with the mark of a first attempt."""
    return AUTOMATIC_KEY + os.urandom(_KEY_BYTES).hex() + FIRST_ATTEMPT


def nested_key(turn: Turn, ref: ActorRef, message: Message) -> str | None:
    """Return the key of a turn's next call, or None unless the turn has an automatic key and the call takes one."""
    outer = turn.envelope.reply_to
    if not (isinstance(outer, IdempotentCall) and outer.key.startswith(AUTOMATIC_KEY)):
        return None
    if not (turn.cell.is_running(turn.number) and takes_automatic_key(message)):
        return None
    callee = f"{ref._type_name} {ref._key!r} {message.name}"
    place = f"{outer.key} {callee} {outer.count_nested_call(callee)}"
    digest = hashlib.blake2b(place.encode(errors="backslashreplace"), digest_size=_KEY_BYTES).hexdigest()
    return AUTOMATIC_KEY + digest + (FIRST_ATTEMPT if outer.is_first_attempt else "")
