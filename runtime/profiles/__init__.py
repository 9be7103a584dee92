"""``ringcast profile``: where a node and its worker processes spend their processor time.

* `node_profile` starts a sampler for an operator's request, and tells it of the node's workers.
* `sampler` is that process. It reads the others' memory with Python's own sampler, so they do no work for it.
* `attribution` decides for each stack whose work it is.
* `flame_graph` draws the stacks, in the command.

Rejected: the standard library's own page. It embeds source text, and does not escape the names of functions.
"""
