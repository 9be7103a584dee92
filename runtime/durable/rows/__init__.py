"""The stored form of a durable actor. `runtime.durable` defines *row*, *payload*, *item*, *head* and *extent*.

Nodes of different releases share a store, so every name and byte that is written here must stay readable. Some
facts share a field with another, and only the format's module knows.

The row:

* `row_names` converts between an actor and the name of its row.
* `row_format` encodes the payload. `comparison` checks a large state for changes without blocking the event loop.
* `reminder_table` has the reminders, and `agenda` is the priority queue that orders them.
* `ledger_rows` tells the rows of jobs' ledgers from those of actors.
* `work` reads from a payload why its row may be due.

Its items:

* `row_items` holds the head and the unsaved changes. *Garbage* is the removed items that are still in the store.
* `item_reader` iterates over items while turns change them.
* `receipt_cache` reads the receipts with which an actor detects repeated messages.
* `value_format` encodes the values of stored collections, queues, dicts and kept topics, with `value_bytes`.

Values as JSON, for commands, SQL views and the results of runs:

* `json_forms` converts any value, and `json_scalars` those without parts.
* `marked_types` makes pydantic write what it would otherwise ignore, and `hex_serializers` write bytes as hexadecimal.
* `printable` escapes the characters that a store would reject.
"""
