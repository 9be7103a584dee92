"""``ringcast check``: finds out whether the imported code can continue from what is stored.

The check has no effects, because nothing in it is connected to anything that could have one:

* `snapshot` copies the store into a temporary file, and closes it before any actor's code runs.
* `inert_actor` and `inert_run` give the real workflow engine hosts that never let a step call anything, and that save
  only to memory. The application's node is never started, so its refs and shared objects refuse every call.
* `dry_replay` takes one run through its history on those hosts, and decides when it has come as far as it can.
* `pending_calls` compares reminders and undelivered messages with their handlers, and `stored_jobs` jobs with their
  functions.
* `declared_types` compares stored values with their annotations.
* `checker` goes through the rows, and `report` groups what it finds.

The check only replays, so it misses a block that depends on an added step's real outcome. Redis has no snapshots, so
each actor is read on its own, and a busy one with over 5,000 items may stay undecided.
``python -m benchmarks.check_growth`` shows that time grows in proportion to the store, and memory does not grow.
"""
