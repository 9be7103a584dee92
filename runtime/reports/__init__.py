"""Reports from each node, and the cluster-wide summaries that commands, metrics and the dashboard show.

A *report* is one node's description of itself, in plain values. An *observer*, in a node or in a command, collects the
reports of all members and combines them into the *overview*. A *finding* is something in it that needs attention.
Reports are computed on request, and durations are measured only while requests keep coming.

Read `shapes` first: it defines the documents, which other releases read too.

On each node, continue with `reports`, and in an observer with `observer`.
"""
