"""Tasks: plain functions that run in worker processes on any node.

Waiting tasks stay on the node that submitted them (`submitter`, with its rules in `backlog`). That node offers work to
the members, and a member with free slots requests a chunk (`runner`, with its rules in `slots`). The two sides talk
over reliable `channels`. Large values are `files`, which `transfers` copies between nodes.

`engine` connects these parts. `service` imports and creates it on first use.
"""
