"""Reports stored values, arguments and results that do not fit the types which the code declares for them."""

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from ringcast.errors import CodecError

from ...actors.signatures import signature
from ..codec.call_stamp import CallStamp
from ..codec.hints import hints_of
from ..codec.result_stamp import result_annotation
from ..codec.type_comparison import TypeComparison
from .report import CheckProblem, ProblemKind

_CONVERT = "Loading does not convert it. Raise `schema` and convert it in `migrate`, or correct the annotation."
_ACCEPT_BOTH = "Loading does not convert it. Declare and handle both types until the stored ones are gone."


def value_problems(value: object, annotation: object, name: str) -> list[CheckProblem]:
    """Return the problems of a state or of a collection's item, which the descriptions call `name`."""
    return _problems(_differences(value, annotation, name), "", _CONVERT)


def argument_problems(
    handler: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any], call: str, stamp: bytes = b""
) -> list[CheckProblem]:
    """Return the problems of a stored call's arguments. `call` describes it, as in "a run of place"."""
    refusals: list[CheckProblem] = []
    try:
        args, kwargs = CallStamp.of(handler).fitted(stamp, args, kwargs)
    except CodecError as error:  # Only the call's stamp shows that a named tuple was reordered.
        refusals.append(CheckProblem(ProblemKind.TYPE, f"in {call}, {error}"))
    differences = _argument_differences(handler, args, kwargs)
    return _problems(differences, f"in {call}, the argument ", _ACCEPT_BOTH) or refusals


def result_problems(function: Callable[..., Any], decode: Callable[[], object], step: str) -> list[CheckProblem]:
    """Return the problems of a step's recorded result, which `decode` returns."""
    problems = _problems(_result_differences(function, decode), f"in the step {step!r}, the ", _ACCEPT_BOTH)
    return [problem._replace(step=step) for problem in problems]


def _problems(differences: Iterator[str], prefix: str, remedy: str) -> list[CheckProblem]:
    distinct: dict[str, None] = {}
    # Annotations can run any code. What cannot be compared is no clear difference.
    with contextlib.suppress(Exception):
        for difference in differences:
            distinct[difference] = None
    return [CheckProblem(ProblemKind.TYPE, prefix + difference, remedy) for difference in distinct]


_comparison = TypeComparison()


def _differences(value: object, annotation: object, name: str) -> Iterator[str]:
    return (difference.description for difference in _comparison.differences(value, annotation, name))


# ---- functions ----

_hints_of = functools.lru_cache(maxsize=1024)(hints_of)
_result_annotation = functools.lru_cache(maxsize=1024)(result_annotation)
_signature_of = functools.lru_cache(maxsize=1024)(signature)


def _argument_differences(handler: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Iterator[str]:
    declared = _signature_of(handler)
    _, *arguments = declared.bind(None, *args, **kwargs).arguments.items()  # the first is `self`
    for name, given in arguments:
        parameter = declared.parameters[name]
        if given is parameter.default:  # as in `note: str = None`
            continue
        values = [given]
        if parameter.kind is parameter.VAR_POSITIONAL:
            values = list(given)
        elif parameter.kind is parameter.VAR_KEYWORD:
            values = list(given.values())
        for value in values:
            yield from _differences(value, _hints_of(handler).get(name, Any), name)


def _result_differences(function: Any, decode: Callable[[], object]) -> Iterator[str]:
    function = getattr(function, "func", function)  # of a `functools.partial`
    function = inspect.unwrap(getattr(function, "__func__", function))
    if function.__module__.startswith("ringcast."):
        return  # The adapters for agent libraries read their older results themselves.
    if (annotation := _result_annotation(function)) is not Any:
        yield from _differences(decode(), annotation, "result")
