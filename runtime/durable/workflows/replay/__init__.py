"""Executes a workflow's handler, and replays its history so that it makes the same decisions again.

A step is *reached* when the handler calls it. Its *phase* goes from `HELD` (it may not start yet) through `OPEN` (it
runs or waits), perhaps `INTERRUPTED` (the run was cancelled), and `ENDING` (its outcome is being saved) to `SAVED`.

A step is *inserted* if a deployment has added it in front of recorded outcomes, so that it starts during the replay. It
is *spared* if it is part of a compensation, which no cancellation interrupts.
"""
