"""The turns of a durable actor, each of which is a transaction: load, run, save, release.

Start reading at `transaction`, which has the path of a turn. `cell` connects transactions to the life of an activation,
and `participant` connects features to them.
"""
