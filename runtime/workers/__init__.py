"""A node's worker processes, in which tasks, plain-function jobs and isolated objects run.

A worker is either *pooled*, and runs *orders* of tasks, or *dedicated*, and answers the *requests* of one owner.
Arguments and results travel as *payloads*. A large value is a file, which is named by a *handle*. Which task runs where
is decided in `runtime.tasks`, and which job runs next in `runtime.jobs`.

Each layer imports only those below it, and a contract in .ci/layers.toml keeps it so:

* `service` is what the node talks to. It loads the rest on first use.
* `jobs` lends dedicated workers to jobs, and `dedicated` is the conversation with such a worker.
* `pool` starts, reuses and ends all worker processes of a node.
* `process_worker` is the node's handle to one process, and `worker_main` is the program that runs in it.
  `loop_worker` runs an ``async def`` task on the node's event loop instead.
* `output` and `loop_output` capture what the code in these two kinds of workers prints and logs. `worker_pipes` reads
  that of a process, and passes it to `printed_lines` and `node_streams`.
* `execution` has the protocols of workers, and their messages.
* `own_node` is the way back from a worker to its node.
* `packing` turns values into payloads.
* `application` finds the application's code, and `storage` has the files.
* `payloads`, `kept`, `callables` and `idle` depend on nothing else here.
"""
