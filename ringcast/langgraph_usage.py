"""Makes ``ChatOpenAI`` count its tokens in a stream, while a graph runs inside a step.

With a ``base_url`` it does not ask for the counts, because some servers refuse that. Outside a run it would not stream,
and would get them. No callback of LangChain can change a request, so the change is made in the model's class. It has no
effect outside `counting_tokens`, or on a model that was given ``stream_usage``.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
from collections.abc import AsyncIterator, Generator, Iterator
from contextvars import ContextVar
from typing import Any

_is_counting: ContextVar[bool] = ContextVar("ringcast_counting_tokens", default=False)

_UNKNOWN_FIELD = re.compile(
    r"stream_options|include_usage|(unknown|unrecogni[sz]ed|unexpected|unsupported|extra|additional)[ _]"
    r"(request |keyword )?(field|param|argument|propert|input|key|name)",
    re.IGNORECASE,
)
"""How servers say that a request has a field which they do not know. Not all of them name it."""


@contextlib.contextmanager
def counting_tokens() -> Generator[None]:
    """Make the streams that begin within this block ask for their token counts."""
    extend_chat_openai()
    token = _is_counting.set(True)
    try:
        yield
    finally:
        _is_counting.reset(token)


def extend_chat_openai() -> None:
    """Change the model's class, if the application has imported it by now."""
    model_class = getattr(sys.modules.get("langchain_openai.chat_models.base"), "BaseChatOpenAI", None)
    if model_class is not None:
        _extend(model_class)


@functools.cache
def _extend(model_class: Any) -> None:
    """Replace the two methods that stream chat completions, once in each process."""
    original_stream = model_class._stream
    original_astream = model_class._astream

    @functools.wraps(original_stream)
    def stream(model: Any, *args: Any, **kwargs: Any) -> Iterator[Any]:
        if _should_ask(model, kwargs):
            with _unless_refused():
                yield from original_stream(model, *args, **kwargs | {"stream_usage": True})
                return
        yield from original_stream(model, *args, **kwargs)

    @functools.wraps(original_astream)
    async def astream(model: Any, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        if _should_ask(model, kwargs):
            with _unless_refused():
                counted = original_astream(model, *args, **kwargs | {"stream_usage": True})
                async with contextlib.aclosing(counted) as chunks:
                    async for chunk in chunks:
                        yield chunk
                return
        async with contextlib.aclosing(original_astream(model, *args, **kwargs)) as chunks:
            async for chunk in chunks:
                yield chunk

    model_class._stream = stream
    model_class._astream = astream


def _should_ask(model: Any, kwargs: dict[str, Any]) -> bool:
    """Return whether a stream is inside `counting_tokens`, and the application has said nothing about its counts."""
    choices = (
        getattr(model, "stream_usage", False),
        kwargs.get("stream_usage"),
        kwargs.get("stream_options"),
        model.model_kwargs.get("stream_options"),
    )
    return _is_counting.get() and all(choice is None for choice in choices)


@contextlib.contextmanager
def _unless_refused() -> Generator[None]:
    """Suppress the error of a server that does not know the option. It comes as a status, and so before any chunk."""
    try:
        yield
    except Exception as error:
        status = getattr(error, "status_code", None)
        # 422 always means that the body's form was refused. Most 400s have other causes, and must not be repeated.
        if not (status == 422 or (status == 400 and _UNKNOWN_FIELD.search(str(error)))):
            raise
