"""Deletes stored data: states that have expired, actors that are erased, and rows and receipts that nothing needs.

* *Expiry* deletes the state of an actor whose class has ``expire_after``. That duration is the class's *span*.
* *Erasure* removes everything that is stored of one actor, including its key, when the application asks for it.
* *Collection* removes *leftovers*, which no caller can observe: empty rows, and receipts that are no longer needed. A
  row is *empty* if it has no payload. A *receipt* is an item by which an actor recognizes a repeated message, or a
  repeated ask from a workflow's step.
* A *walk* is a slow scan of the store in the background. It finds the work that no running node remembers.

`runtime.durable` explains rows, items and claims. Archived runs expire in `workflows.handles.expiry`.

Any deletion can race with an activation, here or on a node to which the actor has moved. Expiry and erasure therefore
claim the row like an activation, so that a later claim fences their writes. Collection claims nothing. It names the
version or the value that it has read, and the store removes nothing that has changed since.

Start at `rules`, which explains why each deletion is safe. docs/guides/deleting.md has the promises to users.
"""
