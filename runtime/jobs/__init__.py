"""Background jobs: functions with ``@job``. README.md has the design.

The jobs of a function wait in its *ledger*. An *attempt* is one call of the function. It needs one of the ledger's
*slots*, which limit the whole cluster, and for a plain function also a worker process, which `workers.jobs` manages.

Callers see a job as the workflow ``run`` of a generated class, at the job's id. So refs, handles, permissions and
placement work as they do for workflows.

A worker process imports `definition`, `access`, `job_actor`, `current`, `one_attempt` and `attempt_variables`, so those
must not import the rest of the runtime. On a node, start with `service`.
"""
