"""Load shedding: calls that would miss their deadlines are refused early, for one mailbox or for the whole node.

`backlog` does that for one mailbox. The other modules serve a node whose event loop is the bottleneck:

* `probe` measures the loop's delay, and `turn_costs` the time for which each handler holds the loop.
  `patience` says how much delay is too much.
* `controller` decides from these whether turns are timed, queued and paced. `demand` is its balance of work and time.
* In `turn_queue`, an actor waits for a *slice*: the time in which it runs the turns of its mailbox. `rounds` decides
  how many slices run between two reads of the sockets, and `lanes` whose they are.
* `diagnosis` tells operators about it.
"""
