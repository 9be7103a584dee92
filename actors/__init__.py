"""The programming model: actor classes, refs, contexts, and options for supervision and placement.

This package does not import the runtime, which implements the protocols declared here.

* Actor classes: `actor` (start here), `context`, `messages`, `methods`, `method_names`, `signatures` and `provided`.
* Calls: `ref`, `keys`, `verbs`, `turn`, `retries` and `unpickled`.
* Spawning and supervision: `props`, `placement`, `spawned`, `supervision`, `supervisor` and `blame`.
* Durable state: `durable`, `stored`, `awaited`, `indexes`, `index_tokens`, `reminders` and `transaction_sources`.
* Workflows: `resumable`, `step_policy`, `call_limits`, `concurrency`, `approvals`, `run_handle` and `run_operations`.
* Jobs: `job_target` and `task_calls`.
* Shared objects: `shared`, `locks`, `topics`, `queues`, `dicts` and `pools`.
* Class names and serialization: `naming`, `named`, `pickler`, `bytecode`, `process_wide` and
  `serialization_marks`.

The folder is flat because its public classes are stored and pickled by their module paths.
"""
