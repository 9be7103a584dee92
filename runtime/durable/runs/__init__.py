"""Resumable handlers: calls that are saved, and that go on by themselves after a crash, a move or a restart.

`runs` starts and ends the runs of one actor, and `steps` takes one run through its handler. `records` has what is
stored, and `journal` writes that with the actor's row.
"""
