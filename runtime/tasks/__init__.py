"""Schedules tasks: plain functions that run on any node, in the processes of `runtime.workers`.

A *task* is one call of a function, and a *routine* is a function with its options. The *submitter* is the node on which
a task was submitted. Its tasks wait there in *lanes*, one for each set of requirements. A *span* stands for consecutive
tasks of one `submit` or `map`, and that call's *receiver* gets their *outcomes*: results or failures.

A *slot* is one core's share of a node. A node with free slots, the *runner*, requests a *chunk*, which is a batch of
tasks of one routine. It arrives as an *order*, and a *worker* calls the function. Arguments and results travel as
*payloads*. A large value is a file, which is named by a *handle*. The submitter's *program* is its own modules, the
versions of its packages and its log levels. A *group* is what the tasks of one executor have in common.

Pickles name classes and functions by their modules, and nodes of different releases exchange them. This is why the
modules that applications use are in no folder. `packing`, `functions` and `arrays` only keep such names for nodes of
0.12. Until 0.14.

Start with `service`, which is what the node talks to. README.md follows one task through all layers, and
.ci/layers.toml has their order.
"""
