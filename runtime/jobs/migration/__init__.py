"""Moves jobs between the rows of earlier releases, one for each job, and the ledgers.

* `ledger_migration` is a ledger's part: it decides when a row may be taken, and finds them all.
* `row_transfer` moves some rows into the ledger, so that a kill at any point loses no job and repeats none.
* `admission` gives such a job its place in the ledger.
* `old_queue` reads and removes the run queue that a function has had.
* `old_hosts` delivers follow-ups to a function that has no ledger yet.
* `downgrade` is the way back, with the writes in `old_rows` and the bytes in `old_forms`.

`ringcast.legacy.job_rows` decodes the rows.
"""
