"""The details of an exception reach the event of a later log record, with the real SDK and no network."""

from __future__ import annotations

import copy
import logging
import re
from collections.abc import Iterator
from io import StringIO
from typing import Any

import pytest
import sentry_sdk
import structlog
from sentry_sdk.envelope import Envelope
from sentry_sdk.integrations.dedupe import DedupeIntegration
from sentry_sdk.transport import Transport

from ringcast.logger import get_logger
from ringcast.runtime.logs import sentry
from ringcast.runtime.logs.relay import relay, relay_to_sentry, would_relay
from ringcast.runtime.logs.setup import set_up_logs


@pytest.fixture
def events() -> Iterator[list[Any]]:
    collected: list[Any] = []

    class Collector(Transport):
        def capture_envelope(self, envelope: Envelope) -> None:
            collected.append(envelope.get_event())

    client = sentry_sdk.Client(
        "http://key@127.0.0.1/1",
        transport=Collector,
        release="test",
        default_integrations=False,
        integrations=[DedupeIntegration()],
    )
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(client)
        yield collected
    client.close()


def fail_in_own_scope(*, reports_itself: bool = False) -> sentry.EventDetails | None:
    with sentry.own_scope({"job": "export"}):
        sentry_sdk.add_breadcrumb(message="inside")
        try:
            raise KeyError("currency")
        except KeyError as error:
            raised = error
        if reports_itself:
            sentry_sdk.capture_exception(raised)
        before = dict(vars(raised))
        details = sentry.describe(raised)
        assert vars(raised) == before
        return details


def log_copy(details: sentry.EventDetails | None) -> None:
    with sentry.adding_details(details, {"job_id": "1"}, "the original text"):
        relay("ringcast", "error", "it has failed", {"exc_info": KeyError("a copy")})


def test_the_event_has_the_frames_and_the_scope_of_the_original(events: list[Any]) -> None:
    sentry_sdk.add_breadcrumb(message="outside")
    details = fail_in_own_scope()
    assert not events
    log_copy(details)
    sentry_sdk.capture_message("later")
    event, later = events
    assert event["exception"]["values"][0]["stacktrace"]["frames"][0]["function"] == "fail_in_own_scope"
    assert event["tags"] == {"job": "export", "job_id": "1"}
    assert [crumb["message"] for crumb in event["breadcrumbs"]["values"]] == ["inside"]
    assert not later.get("tags")


def test_the_applications_own_tags_are_not_replaced(events: list[Any]) -> None:
    own = {"job": "nightly", "job_id": "7"}
    sentry_sdk.set_tags(own)
    with sentry.own_scope({"job": "export"}):
        sentry_sdk.capture_message("inside")
    log_copy(fail_in_own_scope())
    log_copy(None)
    assert [event["tags"] for event in events] == [own] * 3


def test_the_nodes_processors_see_the_details(events: list[Any]) -> None:
    details = fail_in_own_scope()
    scope = sentry_sdk.get_isolation_scope()
    scope.add_event_processor(lambda event, _: None if "job" in event.get("tags", {}) else event)
    log_copy(details)
    assert not events


def test_an_exception_that_was_reported_already_is_not_reported_again(events: list[Any]) -> None:
    log_copy(fail_in_own_scope(reports_itself=True))
    assert len(events) == 1


def test_without_details_the_event_gets_the_original_text(events: list[Any]) -> None:
    log_copy(None)
    assert events[0]["exception"]["values"][0]["value"] == "the original text"


def test_a_failure_of_the_sdk_leaves_no_details(events: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("sentry_sdk.serializer.serialize")
    assert fail_in_own_scope() is None


def test_without_a_client_there_are_no_details() -> None:
    assert fail_in_own_scope() is None


def test_another_process_can_send_what_the_filters_let_pass(events: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    def is_wanted(record: logging.LogRecord) -> bool:
        return str(vars(record)["ringcast"]["actor"]) == "wanted"

    monkeypatch.setattr(logging.getLogger("ringcast"), "filters", [is_wanted])
    assert not would_relay("ringcast", "it has failed", {"actor": "other"})
    assert would_relay("ringcast", "it has failed", {"actor": "wanted"})
    relay_to_sentry("ringcast", "it has failed", {"actor": "wanted"})
    assert [event["logentry"]["params"] for event in events] == [["actor=wanted"]]


def test_the_client_decides_on_local_variables(events: list[Any]) -> None:
    transport = sentry_sdk.get_client().transport
    for is_included in (True, False):
        options: dict[str, Any] = {"include_local_variables": is_included}
        if not sentry_sdk.VERSION.startswith("2."):
            options = {"data_collection": {"stack_frame_variables": is_included}}
        client = sentry_sdk.Client(
            "http://key@127.0.0.1/1", transport=transport, release="test", default_integrations=False, **options
        )
        sentry_sdk.get_isolation_scope().set_client(client)
        log_copy(fail_in_own_scope())
        [frame] = events.pop()["exception"]["values"][0]["stacktrace"]["frames"]
        assert bool(frame.get("vars")) == is_included
        client.close()


@pytest.mark.parametrize("ends_in_logging", [False, True])
def test_a_failing_handler_is_reported_and_stops_no_other_reporter(
    ends_in_logging: bool,
    events: list[Any],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(logging.getLogger("ringcast"), "handlers", [logging.Handler()])  # Its `emit` raises.
    before = structlog.get_config()
    structlog.reset_defaults()
    set_up_logs()
    if ends_in_logging:
        structlog.configure(
            processors=[structlog.processors.KeyValueRenderer()], logger_factory=structlog.stdlib.LoggerFactory()
        )
    try:
        get_logger("ringcast").error("it broke", exc_info=KeyError("currency"))
    finally:
        structlog.configure(**before)
    # Behind structlog, version 2 relies on its logging integration, which this client has turned off.
    expected = [] if ends_in_logging and sentry_sdk.VERSION.startswith("2.") else ["KeyError"]
    assert [event["exception"]["values"][0]["type"] for event in events] == expected
    assert len(caplog.records) == 1
    [line] = [line for line in capsys.readouterr().err.splitlines() if "an error reporter has failed" in line]
    assert "NotImplementedError" in line


@pytest.mark.parametrize(("version", "is_rate_limited"), [("2.0.0", False), ("3.0.0", True)])
def test_sentry_overrules_neither_the_processors_nor_the_filters_behind_structlog(
    version: str,
    is_rate_limited: bool,
    events: list[Any],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(sentry_sdk, "VERSION", version)
    if is_rate_limited:
        allowance = iter([True])
        monkeypatch.setattr(logging.getLogger("ringcast"), "filters", [lambda _: next(allowance, False)])
    before = structlog.get_config()
    structlog.reset_defaults()
    set_up_logs()
    structlog.configure(processors=[lambda *_: "redacted"], logger_factory=structlog.stdlib.LoggerFactory())
    try:
        get_logger("ringcast").error("the login has failed", error="a password")
    finally:
        structlog.configure(**before)
    assert caplog.messages == ["redacted"]
    assert events == []


CARD = "4242 4242 4242 4242"
OWNER = "Зоя"

RENDERERS: dict[str, list[Any]] = {
    "JSON": [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()],
    "tracebacks as JSON": [structlog.processors.dict_tracebacks, structlog.processors.JSONRenderer()],
    "key and value": [structlog.processors.format_exc_info, structlog.processors.KeyValueRenderer()],
    "console": [structlog.dev.ConsoleRenderer(colors=True, exception_formatter=structlog.dev.plain_traceback)],
}
DICT_TRACEBACKS_HAVE_NOTES = "exc_notes" in structlog.tracebacks.Stack.__dataclass_fields__  # from structlog 25.2 on


def log_declined_card(processors: list[Any], *, is_in_formatter: bool) -> None:
    """Log an error with a cause and a note, with processors in structlog's configuration or in a handler's."""
    error = ValueError(f'"{OWNER}" cannot pay\ntoday')
    try:
        raise KeyError(f"{CARD} was declined")
    except KeyError as cause:
        error.__cause__ = cause
    error.add_note("a private note")
    log_error(error, processors, is_in_formatter=is_in_formatter)


def log_error(error: Exception, processors: list[Any], *, is_in_formatter: bool) -> None:
    handler = logging.StreamHandler(StringIO())
    if is_in_formatter:
        without_record = structlog.stdlib.ProcessorFormatter.remove_processors_meta
        handler.setFormatter(structlog.stdlib.ProcessorFormatter(processors=[without_record, *processors]))
        processors = [structlog.stdlib.ProcessorFormatter.wrap_for_formatter]
    before = structlog.get_config()
    structlog.reset_defaults()
    set_up_logs()
    structlog.configure(processors=processors, logger_factory=structlog.stdlib.LoggerFactory())
    logging.getLogger("ringcast").addHandler(handler)
    try:
        get_logger("ringcast").error("a payment has failed", exc_info=error, pin="42", shop="acme")
    finally:
        logging.getLogger("ringcast").removeHandler(handler)
        structlog.configure(**before)


@pytest.mark.parametrize("is_in_formatter", [False, True])
@pytest.mark.parametrize("renderer", RENDERERS)
def test_sentry_3_gets_only_the_errors_and_fields_that_no_processor_has_redacted(
    renderer: str, is_in_formatter: bool, events: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sentry_sdk, "VERSION", "3.0.0")
    *preparing, render = RENDERERS[renderer]

    def without_pin(_logger: object, _method: str, event: dict[str, Any]) -> dict[str, Any]:
        return event | {"pin": "**"}

    log_declined_card([*preparing, without_pin, render], is_in_formatter=is_in_formatter)
    if renderer == "tracebacks as JSON" and not DICT_TRACEBACKS_HAVE_NOTES:
        assert events == [], "a note that the log lacks may have been redacted"
        return
    [event] = events
    assert [error["type"] for error in event["exception"]["values"]] == ["KeyError", "ValueError"]
    assert event["extra"]["ringcast"] == {"shop": "acme"}

    events.clear()
    secrets = ["4242 4242 4242 ", f"{OWNER}|\\\\u0417", "private", "payment"]
    for secret in secrets:

        def redacting(*arguments: Any, secret: str = secret) -> str:
            return re.sub(secret, "*", render(*arguments))

        log_declined_card([*preparing, redacting], is_in_formatter=is_in_formatter)
        assert events == [], secret


@pytest.mark.parametrize("renderer", RENDERERS)
@pytest.mark.parametrize(
    "error",
    [SyntaxError("invalid syntax", ("rule.py", 1, 3, "a b")), ValueError("page\fbreak"), ValueError("\U00020bb7 pays")],
    ids=["syntax", "control character", "surrogate pair"],
)
def test_sentry_3_gets_an_error_whose_text_a_renderer_only_writes_differently(
    error: Exception, renderer: str, events: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sentry_sdk, "VERSION", "3.0.0")
    log_error(copy.copy(error), RENDERERS[renderer], is_in_formatter=False)  # Sentry drops a repeated exception.
    [event] = events
    assert event["exception"]["values"][0]["type"] == type(error).__name__


@pytest.mark.parametrize("is_in_formatter", [False, True])
def test_sentry_3_gets_an_error_without_its_exception_if_the_log_has_no_tracebacks(
    is_in_formatter: bool, events: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sentry_sdk, "VERSION", "3.0.0")
    render = structlog.processors.JSONRenderer()
    log_declined_card([render], is_in_formatter=is_in_formatter)
    [event] = events
    assert event["logentry"]["message"] == "a payment has failed"
    assert "exception" not in event
    assert CARD not in str(event)

    def redacting(*arguments: Any) -> str:
        return str(render(*arguments)).replace("today", "*")

    events.clear()
    log_declined_card([redacting], is_in_formatter=is_in_formatter)
    assert events == []


def test_sentry_3_gets_no_error_that_a_processor_has_dropped(
    events: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def drop(*_: object) -> None:
        raise structlog.DropEvent

    monkeypatch.setattr(sentry_sdk, "VERSION", "3.0.0")
    log_declined_card([drop], is_in_formatter=False)
    assert events == []
