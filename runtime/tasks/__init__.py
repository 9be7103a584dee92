"""Schedules tasks: plain functions that run on any node, in the processes of `runtime.workers`.

A *task* is one call of a function, and a *routine* is a function with its options. The *submitter* is the node on which
a task was submitted. Its tasks wait there in *lanes*, one for each set of requirements. A *span* stands for consecutive
tasks of one `submit` or `map`, and that call's *receiver* gets their *outcomes*: results or failures.

A *slot* is one core's share of a node. A node with free slots, the *runner*, requests a *chunk*, which is a batch of
tasks of one routine. It arrives as an *order*, and a *worker* calls the function. Arguments and results travel as
*payloads*. A large value is a file, which is named by a *handle*. The submitter's *program* is its own modules, the
versions of its packages and its log levels. A *group* is what the tasks of one executor have in common.

Each layer imports only those below it, and a contract in .ci/layers.toml keeps it so:

* `service` is what the node talks to. It loads the engine when the first task appears.
* `engine` connects the parts of a member. `relaying` serves clients and limited nodes, which have no engine.
* `snapshots` describes tasks for operators, and `dask_cluster` lends slots to Dask.
* `submitting` and `running` are the two sides of a member.
* `peers` carries messages, programs and large values between members.
* `api`, `executor` and `results` are what applications use. `dispatch` has their common parts.
* `options` checks options, `scheduling` has the pure rules, and `pool_errors` depends on nothing else here.

Pickles name classes and functions by their modules, and nodes of different releases exchange them. This is why the
single modules from `api` downwards are in no folder. `packing`, `functions` and `arrays` only keep such names for nodes
of 0.12. Until 0.14.

README.md follows one task through all layers.
"""
