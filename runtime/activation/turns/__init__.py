"""Running a handler: the call itself, side turns, streams, call cycles, errors and cancellation."""
