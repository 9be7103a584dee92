"""The errors with which the runtime fails a supervisor."""


class TooManyRestarts(Exception):
    """The failure of a supervisor whose children have failed too often."""
