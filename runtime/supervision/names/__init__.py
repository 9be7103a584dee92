"""Makes one class and one name mean one actor, with the arguments that the running code asks for.

`exchange` and `namesakes` serve the first aim. Start with `wishes` for the second.
"""
