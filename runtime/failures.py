"""The name under which pickles of exceptions refer to `put_together_error`; nodes of release 0.1.0 need it."""

from .codec.error_parts import put_together_error

__all__ = ["put_together_error"]
