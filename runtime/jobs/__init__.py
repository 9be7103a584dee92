"""Background jobs: functions with ``@job``. README.md has the design.

The jobs of a function wait in its *ledger*. An *attempt* is one call of the function. It needs one of the ledger's
*slots*, which limit the whole cluster, and for a plain function also a worker process, which `workers.jobs` manages.

Callers see a job as the workflow ``run`` of a generated class, at the job's id. So refs, handles, permissions and
placement work as they do for workflows.

A worker process imports only these, so they must not import the rest of the runtime:

* `definition` has the decorator, and turns a call of a job into a message. `access` gives callers ``enqueue``.
* `job_actor` generates the class, and `taken_names` refuses two jobs with one name.
* `current` is what a running function sees: `current_job`. `one_attempt` is what surrounds its call, and
  `attempt_variables` gives it its own context variables.

On a node:

* `service` has the node's ledgers and runners, and `function` what its code says about a function.
* `ledger` stores the jobs. `runner` takes them, `attempt` calls the function, and `pacing` spreads out those calls.
* `address` is the activation at a job's id, with `address_streams`, `found_job` and `lookup`.
* `sending` encodes calls, and `child_step` lets a workflow wait for a job.
* `listing` reads a ledger without its owner. `operator_requests` and `oversight` serve commands and reports.
* `failure_log` reports a job that has failed for good to the log and to Sentry.

Without a node, `stored_job` reads a job on the application's own connection.
"""
