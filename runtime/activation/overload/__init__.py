"""Load shedding: calls that would miss their deadlines are refused early, for one mailbox or for the whole node.

`backlog` does that for one mailbox. The other modules serve a node whose event loop is the bottleneck. Start with
`controller` and `turn_queue`. A *slice* is the time in which an actor runs the turns of its mailbox.

The estimates and thresholds may change in any release. README.md draws the states, and lists what is not refused.
"""
