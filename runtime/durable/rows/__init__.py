"""The stored form of a durable actor. `runtime.durable` defines *row*, *payload*, *item*, *head* and *extent*.

Nodes of different releases share a store, so every name and byte that is written here must stay readable. Some
facts share a field with another, and only the format's module knows.

Start at `row_format`, which encodes the payload, and `row_items`, which holds the head and the unsaved changes.
*Garbage* is the removed items that are still in the store.
"""
