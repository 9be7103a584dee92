"""Readers of the forms in which earlier releases stored their data.

Data that any release stored opens in every later one, so these readers stay. Each turns one old form into today's, is
called from one place, and has a set of data in `tests/released/`. No other source names a release before the last.

A reader imports nothing from above the layer that calls it, and so this module imports none of them.

Some old data needs no reader, because today's format lets a fact be absent, or today's code checks what it finds. That
tolerance must stay too:

* 0.1 has no table of items, describes no user of the store, and keeps neither Redis' count of writes nor SQLite's mark.
* Up to 0.2, list items and dict values lack the name of their class, and a flag lacks the names of its bits.
* 0.3 records no times, task paths, open steps, timers, parent or status of a failed run, and marks a cancellation only
  in the run's header. It changes, ends and erases runs without their index entries, and without starting the next.
* 0.4 does not record where a timer was set, and 0.5 not where a patch was asked.
* 0.5 lists a run that waits for a slot as blocked, and clears its `is_queued`.
* 0.6 stores a checkpoint without its actor's name, and leaves the list of provisional writes as it is.
* 0.7 does not store why a job is blocked, and changes and ends jobs without their second index entries.
* Several releases leave behind the crash count of a delivered message, or the entry of a dropped run's approval. They
  store a child's state without an entry under its parent, and Redis' index of replies without an expiry.
"""
