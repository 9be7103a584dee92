"""Resumable handlers: calls that are saved, and that go on by themselves after a crash, a move or a restart.

`runs` starts and ends the runs of one actor, `steps` takes one run through its handler, and `calls` makes the tries of
one step. `records` is the stored form, `table` has the runs with their unsaved changes, `journal` writes those with the
actor's row, and `settling` keeps that row's due time.
"""
