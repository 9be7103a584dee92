"""A scripted server on the loopback that speaks OpenAI's chat completions and responses, with streams and errors.

The prompt is the script. Each word that begins with ``@`` is a round of tool calls: ``@mail``, or ``@mail+look``.
After the last round, the answer is "You said:", the prompt, and the tools' results.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

OFFLINE = {
    "DO_NOT_TRACK": "1",
    "LANGCHAIN_TRACING_V2": "false",
    "LANGSMITH_TRACING": "false",
    "LANGSMITH_TRACING_V2": "false",
    "FASTMCP_CHECK_FOR_UPDATES": "off",
    "NO_PROXY": "127.0.0.1",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    "PYDANTIC_AI_NO_BANNER": "1",
    "PYDANTIC_AI_NO_VERSION_CHECK": "1",
}
"""The variables that keep the libraries from tracing and from looking for updates."""

os.environ.update(OFFLINE)

Json = dict[str, Any]


class Request(NamedTuple):
    prompt: str
    round: int
    questions: int
    is_streamed: bool
    at: float


@dataclass
class Provider:
    """The requests that the server has seen, and its orders.

    Attributes:
        failures: For the next requests, a status with headers. Status 0 cuts a stream off after two words.
        stream_errors: For the next streams, the form and the code of an error that comes after two words. The form is
            ``error``, or ``failed`` for the responses' event of that name.
        replayed: The events that the path ``/replay`` sends.
        holds: Prompts whose next answer stops after two words, until `released` is set.
        pace: Seconds between two words.
        is_silent: Whether it sends no answer at all until `released` is set.
        stream_options_refusal: The message of the 400, if any, with which it answers a request that asks for a stream's
            token counts.
    """

    url: str = ""
    requests: list[Request] = field(default_factory=list[Request])
    failures: list[tuple[int, dict[str, str]]] = field(default_factory=list[tuple[int, dict[str, str]]])
    bodies: list[Json] = field(default_factory=list[Json])
    stream_errors: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])
    replayed: list[Json] = field(default_factory=list[Json])
    holds: set[str] = field(default_factory=set[str])
    released: threading.Event = field(default_factory=threading.Event)
    pace: float = 0.0
    is_silent: bool = False
    stream_options_refusal: str = ""

    def rounds(self, prompt: str) -> list[int]:
        return [request.round for request in self.requests if request.prompt == prompt]


def _text(content: Any) -> str:
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content)


def _read(items: list[Json]) -> tuple[str, int, list[str], str]:
    """Return the prompt, the number of the round, and its tools or else the answer."""
    asked = max(number for number, item in enumerate(items) if item.get("role") == "user")
    prompt, later = _text(items[asked]["content"]), items[asked + 1 :]
    results = [_text(one.get("output") or one["content"]) for one in later if "output" in one or "tool_call_id" in one]
    rounds, done = [word[1:].split("+") for word in prompt.split() if word.startswith("@")], 0
    for number, tools in enumerate(rounds):
        if (done := done + len(tools)) > len(results):
            return prompt, number, tools, ""
    return prompt, len(rounds), [], " ".join(["You said:", prompt, *results])


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    provider: Provider

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        body, provider = json.loads(self.rfile.read(int(self.headers["Content-Length"]))), self.provider
        if self.path.endswith("/replay"):
            self._stream(iter(provider.replayed))
            return
        provider.bodies.append(body)
        items = body.get("messages") or body["input"]
        prompt, number, tools, answer = _read(items)
        questions = sum(item.get("role") == "user" for item in items)
        status, headers = provider.failures.pop(0) if provider.failures else (200, {})
        provider.requests.append(Request(prompt, number, questions, bool(body.get("stream")), time.monotonic()))
        if provider.is_silent:
            provider.released.wait(300)
        if provider.stream_options_refusal and "stream_options" in body:
            self._send(400, {"error": {"message": provider.stream_options_refusal}}, {})
            return
        if status >= 400:
            self._send(status, {"error": {"message": f"scripted {status}", "type": "error", "code": None}}, headers)
            return
        schemas = {
            (one := tool.get("function", tool))["name"]: one.get("parameters", {}) for tool in body.get("tools", [])
        }
        calls = [  # as with some providers, each round has the same ids, unless the library refuses that
            (f"call_{place}" if "!" in prompt else f"call_{questions}_{number}_{place}", name, json.dumps(arguments))
            for place, name in enumerate(tools)
            for arguments in [dict.fromkeys(schemas.get(name, {}).get("required", ()), f"text{place}")]
        ]
        form = _completion if "messages" in body else _response
        whole, events = form(calls, answer, self._words(prompt, answer, is_cut=status == 0))
        if "messages" in body and not body.get("stream_options", {}).get("include_usage"):
            events = (event for event in events if isinstance(event, str) or "usage" not in event)
        if body.get("stream") and provider.stream_errors:
            events = iter([*itertools.islice(events, 3), _stream_error(whole, *provider.stream_errors.pop(0))])
        with contextlib.suppress(ConnectionError):
            self._stream(events) if body.get("stream") else self._send(200, whole, {})

    def _words(self, prompt: str, answer: str, *, is_cut: bool) -> Iterator[str]:
        for number, word in enumerate(answer.split(" ") if answer else ()):
            if number == 2 and is_cut:
                raise ConnectionError
            if number == 2 and prompt in self.provider.holds:
                self.provider.holds.remove(prompt)
                self.provider.released.wait(300)
            time.sleep(self.provider.pace)
            yield f" {word}" if number else word

    def _begin(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {**headers, "Connection": "close", "x-request-id": "req_1"}.items():
            self.send_header(name, value)
        self.end_headers()

    def _send(self, status: int, body: Json, headers: dict[str, str]) -> None:
        data = json.dumps(body).encode()
        self._begin(status, {**headers, "Content-Type": "application/json", "Content-Length": str(len(data))})
        self.wfile.write(data)

    def _stream(self, events: Iterator[Json | str]) -> None:
        self._begin(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"})
        for event in events:
            data = f"data: {event if isinstance(event, str) else json.dumps(event)}\n\n".encode()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
        self.wfile.write(b"0\r\n\r\n")


def _stream_error(whole: Json, form: str, code: str) -> Json:
    """Return the event with which a stream fails, in the API of the answer `whole`."""
    error = {"code": code, "message": f"scripted {code}"}
    if "choices" in whole:
        return {"error": error | {"type": code}}
    if form == "failed":
        return {"type": "response.failed", "response": whole | {"status": "failed", "output": [], "error": error}}
    return {"type": "error", "param": None, "sequence_number": 0, **error}


def _completion(calls: list[tuple[str, str, str]], answer: str, words: Iterator[str]) -> tuple[Json, Iterator[Any]]:
    head, reason = (
        {"id": f"chat-{os.urandom(6).hex()}", "created": 1, "model": "scripted"},
        "tool_calls" if calls else "stop",
    )
    usage = {"prompt_tokens": 3, "completion_tokens": 7, "total_tokens": 10}
    listed = [
        {"index": place, "id": id, "type": "function", "function": {"name": name, "arguments": arguments}}
        for place, (id, name, arguments) in enumerate(calls)
    ]

    def chunk(delta: Json, reason: str | None = None) -> Json:
        return head | {
            "object": "chat.completion.chunk",
            "choices": [{"index": 0, "delta": delta, "finish_reason": reason}],
        }

    def events() -> Iterator[Any]:
        yield chunk({"role": "assistant"})
        yield from (chunk({"content": word}) for word in words)
        yield from (chunk({"tool_calls": [call]}) for call in listed)
        yield from (chunk({}, reason), chunk({}) | {"choices": [], "usage": usage}, "[DONE]")

    message = {"role": "assistant", "content": answer or None, "tool_calls": listed or None}
    choice = {"index": 0, "message": message, "finish_reason": reason}
    return head | {"object": "chat.completion", "choices": [choice], "usage": usage}, events()


def _response(calls: list[tuple[str, str, str]], answer: str, words: Iterator[str]) -> tuple[Json, Iterator[Any]]:
    id = os.urandom(6).hex()
    output: list[Json] = [
        {"type": "function_call", "id": f"fc_{id}{call}", "call_id": call, "name": name, "arguments": arguments}
        for call, name, arguments in calls
    ]
    if not calls:
        content: list[Json] = [{"type": "output_text", "text": answer, "annotations": []}]
        output = [
            {"type": "message", "id": f"msg_{id}", "role": "assistant", "status": "completed", "content": content}
        ]
    details = {"input_tokens_details": {"cached_tokens": 0}, "output_tokens_details": {"reasoning_tokens": 0}}
    whole: Json = {
        "id": f"resp_{id}",
        "object": "response",
        "created_at": 1,
        "model": "scripted",
        "status": "completed",
    }
    whole |= {"output": output, "usage": {"input_tokens": 3, "output_tokens": 7, "total_tokens": 10, **details}}

    def events() -> Iterator[Any]:
        place = {"item_id": f"msg_{id}", "output_index": 0, "content_index": 0, "sequence_number": 0}
        yield {"type": "response.created", "response": whole | {"status": "in_progress", "output": []}}
        yield from ({"type": "response.output_text.delta", "delta": word, **place} for word in words)
        for number, item in enumerate(output):
            if item["type"] == "function_call":
                at = {"output_index": number, "item_id": item["id"]}
                yield {"type": "response.output_item.added", "item": item | {"arguments": ""}, **at}
                yield {"type": "response.function_call_arguments.delta", "delta": item["arguments"], **at}
            yield {"type": "response.output_item.done", "output_index": number, "item": item}
        yield {"type": "response.completed", "response": whole}

    return whole, events()


@contextlib.contextmanager
def serve() -> Iterator[Provider]:
    """Run the server in threads of this process."""
    provider = Provider()
    with ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (_Handler,), {"provider": provider})) as server:
        provider.url = f"http://127.0.0.1:{server.server_address[1]}/v1"
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield provider
        finally:
            provider.released.set()
            server.shutdown()
            thread.join()
