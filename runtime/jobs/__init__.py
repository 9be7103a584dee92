"""Background jobs: functions with ``@job``, built on workflows.

Each function gets a generated durable class, whose workflow ``run`` has ``concurrency=`` and a single step. Each job
that is enqueued is an actor of that class, and its *id* is both the actor's key and the id of its run. So jobs reuse
the queues, listings, handles, permissions and placement of workflows. Each of those treats a job specially somewhere:
to find those places, search for `WorkflowRun.is_job` and the functions in `actors.job_target`.

An *attempt* is one try of that step. It needs a *slot* of the function's queue, which limits the whole cluster, and
for a plain function also one of the node's worker processes, which `workers.jobs` manages.

A worker process imports only these, so they must not import the rest of the runtime:

* `definition` has the decorator, and turns a call of a job into a message. `access` gives callers ``enqueue``.
* `job_actor` generates the class, and `taken_names` refuses two jobs with one name.
* `current` is what a running function sees: `current_job`. `one_attempt` is what surrounds its call, and
  `attempt_variables` gives it its own context variables.

On a node:

* `starter` saves a message as a job's run.
* `attempts` makes the attempts, and `child_step` lets a workflow wait for a job.
* `failures` acts when a job has failed for good, and `failure_log` reports that to the log and to Sentry.
* `short` runs the jobs that succeed quickly, without their actors.
* `moves` brings a job that waits for a process to a node that has a free one.
* `impossible_events` lets a simulation notice a wrong entry in the state tables of those two.
* `schedules` keeps the stored schedules in line with the code.

Without a node, `stored_job` reads a job on the application's own connection.
"""
