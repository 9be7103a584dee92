"""Messages on their way into a turn: envelopes, the mailbox, idempotency keys, and the errors that callers get."""
