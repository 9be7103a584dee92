"""Restores the messages of Django's ``ValidationError``, without which even its ``__str__`` raises.

Each message is an exception that contains itself, so the attribute that lists them can be neither sent nor stored. But
the text of the whole exception is a Python literal with all messages, and a failure always carries its text.
"""

import ast
import sys
from typing import Any

MESSAGE_ATTRIBUTES = ("error_list", "error_dict")
"""A complete exception has one of these."""

_TEXT_MAX = 65_536
"""The longest text that is parsed. Parsing takes many times its size in memory."""


def restore_messages(error: BaseException, text: str) -> bool:
    """Complete a ``ValidationError`` that has arrived without its messages. Return whether `error` was changed."""
    cls: Any = getattr(sys.modules.get("django.core.exceptions"), "ValidationError", None)
    attributes = vars(error)
    if cls is None or cls not in type(error).__mro__ or any(name in attributes for name in MESSAGE_ATTRIBUTES):
        return False
    if "message" in attributes and "params" in attributes:  # It is a single message, and so keeps its code.
        attributes["error_list"] = [error]
        return True
    if len(text) > _TEXT_MAX:
        return False
    try:
        messages = ast.literal_eval(text)
    except SyntaxError, ValueError, TypeError, RecursionError, MemoryError:  # It was cut off, or is a subclass's.
        return False
    cls.__init__(error, messages)  # Not the constructor of a subclass, which a peer must be unable to call.
    return True
