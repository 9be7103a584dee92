"""The short path: a job that succeeds quickly at its first attempt gets no actor, no turn and no replay.

Ordinarily a job is a workflow of one step, in an actor of its own. A *short job* has only that actor's *cell*, the
object that holds an activation's mailbox and life cycle. So it is routed to, drained and fenced like any activation.
Its row is claimed once and written twice, in the usual format: as queued, and as archived. In between, only its queue
shows that it has started.

**Anything unusual wakes the actor**, which means to start it in that cell. That is a message, a listing, an exception,
an emitted item, a follow-up, a move, a failed write, or a second of running. The actor claims and loads the row as
always, and saves that the job has started. Its step then *joins* the attempt that is under way: it waits for the
outcome instead of calling the function. So retries, cancellation and failures have one implementation, and the only
outcome that is stored here is a success.

Terms:

* A job's *row* is its record in the store. To *claim* it makes the writes of all earlier owners fail. While a row is
  *due*, the poll for unfinished work activates its actor.
* Each function has a *queue*, which limits its concurrency. The queue knows a job by its *ticket*, and gives it a
  *slot* when it may run.
* A job is *enqueued* by an ask, whose caller waits. Or it is *sent*: an application's transaction stores a message in
  the *inbox*, and the node that polls the inbox brings it here. The *outbox* is the slower, general way to deliver such
  a message, and always starts the actor.
* A *follow-up* is a job that the function enqueues, and that is saved together with its success.
* A *plain success* leaves only a result to save: no follow-up, and no emitted item.
* A *handle* is the `RunHandle` through which a caller waits for a job's result, or cancels it.
* A *side turn* is a task that a cell has on record, and waits for or cancels when its activation ends.

Modules, in reading order:

* `states` has a job's states, and the table that decides between competing events.
* `eligibility` decides which jobs take this path. `service` is a node's entry point, and `new_job` reads its messages.
* `job` takes one job from its arrival to its success, and `cell_turns` records that work as side turns.
* `attempt` calls the function. `emitted_items` and `early_context` serve the function until the actor is there.
* `waking` starts the actor, `actor_handover` gives it the job, and `joining` is its step. `postponed_move` makes a move
  wait for all that.
* `batches` lets the jobs of one function share requests, and pass their slots on before their results are saved.
* `pacing` keeps them from computing all at once.
* `result_streams` answers the handles that wait for a result.
* `storage` claims and writes the row, and `queued_row` has its stored form.

The layers below know only `durable.short_path`. The callers are `durable.enqueue.job_admission` for sent jobs, and
`durable.workflows.run_queue.keeper` for starts.
"""
