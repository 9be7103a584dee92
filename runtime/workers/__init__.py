"""A node's worker processes, in which tasks, plain-function jobs and isolated objects run.

A worker is either *pooled*, and runs *orders* of tasks, or *dedicated*, and answers the *requests* of one owner.
Arguments and results travel as *payloads*. A large value is a file, which is named by a *handle*. Which task runs where
is decided in `runtime.tasks`, and which job runs next in `runtime.jobs`.

Start with `service`, which is what the node talks to. `process_worker` is the node's handle to one process, and
`worker_main` is the program that runs in it. .ci/layers.toml has the order of the layers.
"""
