"""The scheduling rules and their records. Nothing here does I/O or reads a clock.

* `backlog` has the submitter's rules: who is offered which tasks, and what goes into a chunk.
* `slots` has the runner's rules: whose offer is taken next, and when a chunk may start.
* `records` has the records of submitted tasks.
* `device_rests` keeps a function off a device on which it keeps failing.
* `capacity` describes what tasks need and what nodes have.
"""
