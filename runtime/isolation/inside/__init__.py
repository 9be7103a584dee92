"""What runs in the process of an isolated actor.

Start with `actor_main`. Each start of an actor imports these modules, so they import little.
"""
