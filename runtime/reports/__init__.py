"""Reports from each node, and the cluster-wide summaries that commands, metrics and the dashboard show.

A *report* is one node's description of itself, in plain values. An *observer*, in a node or in a command, collects the
reports of all members and combines them into the *overview*. A *finding* is something in it that needs attention.
Reports are computed on request, and durations are measured only while requests keep coming.

Read `shapes` first: it defines the documents, which other releases read too.

On each node:

* `reports` takes the requests, and `reporter` assembles a report. `shared_result` lets concurrent callers share one.
* `census` counts the activations and `listing` lists them, as `rows`. `walk` keeps that from blocking the event loop.
* `detail` describes one actor, `awaits` what it waits for, and `runs` its workflow runs.
* `ledger_rows` counts the stored jobs. `job_rows` describes those that have ended or were refused, and the schedules.
* `class_batches` lists the runs and the jobs of several classes.
* `meter` measures durations, with `activation.turns.timed` and `sampling`. `waits` applies them to a mailbox.
* `stalls` answers while the event loop is blocked.

In the observer:

* `observer` asks the members through `cluster`. `validation` checks the answers, and `errors` explains missing ones.
* `overview` combines them, with `rates`, `tree`, `usage`, `failures`, `run_queues` and `decider`.
* `attention` has the rules that produce a `finding`, with `job_attention` for jobs and `throttling` for CPU limits.
* `why` explains one actor across the cluster, and `run_search` finds workflow runs.
* `planning` predicts the effect of adding or removing nodes, and `plan_caveats` says what that leaves out.

`names` parses the names that people type, and `wording` formats what they read.
"""
