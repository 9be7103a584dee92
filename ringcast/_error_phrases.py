"""The phrases by which ringcast recognises its own errors. The code that raises each error uses the same constant.

These errors have no class of their own on the wire, so nodes and stored errors have only their text. **So a phrase
never changes**, and the rest of its message may. Give a new error a class or a field instead.
"""

NO_SUCH_MESSAGE = "has no message"
"""The actor's class lacks the handler on its node. Callers stop retrying, or fall back on an older handler."""

KEY_REUSED = "idempotency key was used"
"""The key belongs to a call with other arguments. The gateway answers 422."""

CANCELLED_BY_ACTOR = "was cancelled by its actor"
"""The actor has cancelled its own call or run. The gateway answers 409."""

OVER_CLIENT_LIMIT = "or raise NodeConfig(client_"
"""A value is beyond one of the limits for clients, whose name follows. The gateway passes the text on."""

STATE_DOES_NOT_LOAD = "which does not load"
"""A stored state does not fit its class. The gateway answers 500, because no retry helps."""

WRITTEN_BY_NEWER_CODE = "newer code"
"""Why it does not fit, if a deployment will mend that. The gateway then answers as for an outage."""

WRONG_CLOCK = "clock"
"""A certificate is not valid at the time of one machine. The log then advises to set the clocks."""
