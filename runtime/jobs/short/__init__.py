"""The short path: a job that succeeds quickly at its first attempt gets no actor, no turn and no replay.

A *short job* is a cell without an actor. So it is routed to, counted in its partition, drained and fenced like any
activation. Its row is claimed once and written twice, in the usual format: as queued, and as archived. In between, only
the queue's record of its holder shows that it has started.

There is one seam: **anything unusual wakes the actor.** That is a message, a listing, an exception, an emitted item, a
follow-up, a move, a failed write, or a second of running. The actor claims and loads the row as always, and saves that
the job has started. Its step then *joins* the attempt that is under way. So retries, cancellation and failures have one
implementation, and no code here stores anything but a success.

* `job` is the life of one short job, with its states and the seam.
* `attempt` calls the function, and `joining` is the step that takes that call over.
* `early_context` is the function's ``current_run().context`` until the actor is there.
* `service` is a node's entry point, and decides which jobs take this path.
* `batches` lets the jobs of one function share requests, and `pacing` keeps them from computing all at once.
* `result_streams` answers the handles that wait for a result.
* `storage` claims and writes the row, and `queued_row` has its stored form.

The layers below know only `durable.short_path`. The callers are `durable.enqueue.job_admission` for sent jobs, and
`durable.workflows.run_queue.keeper` for starts.
"""
