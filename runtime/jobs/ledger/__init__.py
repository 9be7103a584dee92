"""The *ledger* of a function: all its jobs, as the items of one row in any store. ../README.md has the design.

* `records` is what is stored of a job, `keys` says where, and `head` is the rest of the ledger's state.
* `items` reads them, and collects the changes for one write.
* `lines` decides which queued job is next, and `lifecycle` takes a job from one status to another.
* `holders` grants jobs to the nodes that ask, and takes their outcomes. `exchanges` has those messages, and
  `node_rests` keeps a broken node from failing them all.
* `sent_jobs` takes in what applications have sent, `schedule` adds the scheduled jobs, `outgoing` delivers follow-ups
  and wakes workflows, and `expiry` removes what is no longer kept.
* `owner` runs all of that on the one node that writes the row, and enters it in the `directory`.

Rejected: a table of jobs without an owner. It would be a little faster, but needs an implementation for each store, a
new grant for `send`, and a ledger anyway for the stores that users write. An actor for each job, or for the ledger,
because the cell, the turn and the outbox cost more than the queue.
"""
