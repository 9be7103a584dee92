"""The side of a member that submits tasks.

* `submitter` follows each task from the queue to its outcome.
* `orders` packs functions and arguments.
* `notices` logs the nodes whose code differs from the submitter's.
"""
