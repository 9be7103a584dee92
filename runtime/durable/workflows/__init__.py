"""The workflow engine: handlers with ``resumable=True``, which continue after a crash, a move or a deployment.

A *workflow* is such a handler, and a *run* is one call of it. Each step of a run leaves a record, and those records are
the run's *history*. An *execution* takes a run through its handler from the first line. It *replays* the history, so
that recorded steps return their recorded outcomes, and then starts the steps that follow. An execution is *evicted*
when its actor leaves memory.

* A record's ``order`` is its place in the history. The record is *open* while its step has no outcome.
* A *round* is the part of a run between two calls of ``continue_as_new``, and has a history of its own. The run's
  *metadata* and *extras* are two special records whose facts outlast a round.
* An *outline* is the summary of the history that a replay needs, as it was when the execution began.
* A *parent* is a workflow that has called another as a step. It is *parked* once the child has promised to wake it, so
  that it may leave memory until the child ends.
* The *index* lists the runs of a class by their status.

`runtime.durable` explains rows, items and staging.

Each layer imports only those below it, and a contract in .ci/layers.toml keeps it so:

* `operator_requests` answers ``ringcast runs`` and the dashboard.
* `node_workflows` has what the workflows of one node share, and `actor_workflows` has those of one actor.
* `handles` serves callers: start, status, result, follow, cancel and listing.
* `lifecycle` connects runs to the actor's activation and transactions: it resumes, saves and finishes them.
* `run_queue` has the queues behind ``concurrency=``.
* `steps` has the kinds of steps: calls, waits and locks.
* `replay` executes a handler, and delivers its outcomes in the recorded order.
* `history` has the records, their stored format, and the archive of runs that have ended.
* `actor_host` is all that the last three know of the actor.

README.md follows one run through all of them.
"""
