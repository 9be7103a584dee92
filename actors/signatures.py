"""The parameters of a function, without evaluating its annotations.

Annotations are evaluated when they are first read, and `inspect.signature` reads them. A class that names a type
which is imported for type checkers only, or defined further down, would raise `NameError` there.
"""

import functools
import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return a function's signature; names in its annotations need not exist.

    Raises:
        TypeError: If `function` is not callable.
        ValueError: If no signature is available, as for some built-in types.
    """
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


@functools.lru_cache(1024)
def why_not_bound(method: Callable[..., Any], count: int, /, *keywords: str) -> str | None:
    """Return why a method cannot take `count` arguments and these keywords, or None. Signatures are slow to build."""
    try:
        signature(method).bind(None, *range(count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return None
