"""The turns of a durable actor, each of which is a transaction: load, run, save, release.

Start reading at `transaction`, which has the path of a turn. Around it are:

* `cell`, which connects transactions to the life of an activation, and `participant`, which connects features to them.
* `row_claim`, which owns the actor's row in the store, and `state_tracker`, which encodes the state and rolls it back.
* `inline_save` and `shared_commit`, which are two faster ways to save.
* `keyed_calls` and `step_receipts`, which make a repeated call take effect once.
* `read_guard`, `awaited_calls` and `built_attributes`, which catch mistakes of handlers before they reach the store.
"""
