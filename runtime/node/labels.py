"""Reads a node's labels from text: the variable ``RINGCAST_LABELS`` and the option ``--label``."""

import re
from collections.abc import Iterable

from ringcast._typed_text import QUOTES, quoted, split_pairs, unquoted
from ringcast.errors import ConfigError

_OTHER_SYNTAX = re.compile(r"[:;{}\[\]]")
"""In an item without ``=``, these show that the text is JSON, YAML or the like."""

_AFTER_SEMICOLON = re.compile(r""";\s*["']?[\w./-]+["']?\s*=""")


def parsed_labels(text: str, source: str) -> dict[str, str]:
    """Return the labels in a text such as ``room=living room,gpu=1``. One without a value has the empty one.

    Raises:
        ConfigError: If the text is malformed. The message begins with `source`, the variable or the option.
    """
    labels: dict[str, str] = {}
    try:
        for name, value in split_pairs(text, values_have_spaces=True):
            if len(name.split()) != 1 or (value is None and _OTHER_SYNTAX.search(name)):
                raise ValueError(f"{name!r} is not the name of a label")
            if value and _may_hold_separator(value, text):
                raise ValueError(f"labels are separated by commas, and a value such as {value!r} needs quotes")
            if value and value.lstrip("\\").startswith(tuple(QUOTES)):
                raise ValueError(f"the quotes in {value} would become part of the value")
            if labels.setdefault(name, value or "") != (value or ""):
                raise ValueError(f"{name!r} has two values")
    except ValueError as error:
        raise ConfigError(f"{source}={text!r}: {error}. It takes room=cellar,gpu=1") from None
    return labels


def _may_hold_separator(value: str, text: str) -> bool:
    """Return whether an unquoted value may end earlier, as in ``a=1; b=2`` or ``a=1 and b=2``."""
    if quoted(value) in text.replace("'", '"'):
        return False
    ends_at_space = re.search(rf"=\s*{re.escape(value)}\s+[^\s,=]+\s*=", text) is not None
    return bool(_AFTER_SEMICOLON.search(value) or (ends_at_space and re.search(r"\s|[;&|]$", value)))


def labels_of_options(options: Iterable[str]) -> dict[str, str]:
    """Return the labels of some ``--label`` options, in which a later one replaces an earlier one.

    Raises:
        ConfigError: If one is malformed.
    """
    labels: dict[str, str] = {}
    for option in options:
        name, _, value = option.partition("=")
        # An option's labels all have values, so zones=a,b is one label.
        is_one = "," in value and "=" not in value and unquoted(option) == option
        labels |= parsed_labels(f"{name}={quoted(unquoted(value))}" if is_one else option, "--label")
    return labels
