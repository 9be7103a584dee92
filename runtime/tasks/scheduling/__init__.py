"""The scheduling rules and their records. Nothing here does I/O or reads a clock.

Start with `backlog`, which has the submitter's rules, and `slots`, which has the runner's.
"""
