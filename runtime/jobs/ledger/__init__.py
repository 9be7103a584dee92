"""The *ledger* of a function: all its jobs, as the items of one row in any store. ../README.md has the design.

Start with `keys`, which has the stored format, and then `owner`, which runs all parts on the node that writes the row.

Rejected: a table of jobs without an owner. It would be a little faster, but needs an implementation for each store, a
new grant for `send`, and a ledger anyway for the stores that users write. An actor for each job, or for the ledger,
because the cell, the turn and the outbox cost more than the queue.
"""
