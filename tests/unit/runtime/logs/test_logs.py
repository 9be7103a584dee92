"""Logged failures show code locations but no user data, and untrusted text is escaped."""

import io
import json
import sys
import time
from collections.abc import Iterator
from typing import Any, cast

import pytest
import structlog

from ringcast.logger import get_logger
from ringcast.runtime.logs.quoting import print_traceback
from ringcast.runtime.logs.setup import set_up_logs


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def _as_in_a_new_process() -> Iterator[None]:
    before = structlog.get_config()
    structlog.reset_defaults()
    yield
    structlog.configure(**before)


@pytest.mark.parametrize("stream", [io.StringIO, Terminal])
def test_a_traceback_names_the_line_and_shows_no_values(
    stream: type[io.StringIO], monkeypatch: pytest.MonkeyPatch
) -> None:
    printed = stream()
    monkeypatch.setattr(sys, "stderr", printed)
    set_up_logs()

    def pay(card: str) -> None:
        raise ValueError("refused")

    try:
        pay("4111" + "2222")
    except ValueError as error:
        get_logger("ringcast").error("actor failed", exc_info=error)
    assert "refused" in printed.getvalue()
    assert "test_logs.py" in printed.getvalue()
    assert "41112222" not in printed.getvalue()


@pytest.mark.parametrize("base", [Exception, SyntaxError])
def test_the_name_of_an_exceptions_class_cannot_forge_a_line(base: type[Exception]) -> None:
    forged = "Code\n12:00 [info] all is well\x1b[2J"
    error = type(forged, (base,), {"__module__": forged})("refused")
    for raised in (error, ExceptionGroup("several", [error])):
        print_traceback(printed := io.StringIO(), (type(raised), raised, None))
        [line] = [line for line in printed.getvalue().splitlines() if "all is well" in line]
        assert line.isprintable()
        assert line.endswith("all is well\\x1b[2J: refused")


def test_a_notebook_gets_text(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = type("OutStream", (io.StringIO,), {"__module__": "ipykernel.iostream"})()
    monkeypatch.setattr(sys, "stderr", printed)
    set_up_logs()
    get_logger("ringcast").error("actor failed", count=3)
    assert "count=3" in printed.getvalue()


def test_failures_in_a_terminal_do_not_hold_up_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", Terminal())
    set_up_logs()
    log = get_logger("ringcast")
    begun = time.thread_time()
    for number in range(100):
        try:
            int(f"no number {number}")
        except ValueError as error:
            log.error("actor failed", exc_info=error)
    assert time.thread_time() - begun < 0.5


FORGED = "12:00:00 [info] a forged line"
HOSTILE = f"ann\n{FORGED}\r\x1b]0;a new title\x07\x9b2J\u202e\u2028{FORGED}"


class Odd:
    def __repr__(self) -> str:
        return f"<{HOSTILE}>"


def failures() -> list[BaseException]:
    """Return exceptions with untrusted text in every printed field."""
    noted = ValueError("plain")
    noted.add_note(HOSTILE)
    noted.add_note(FORGED)
    odd = ValueError("plain")
    odd.__notes__ = HOSTILE  # type: ignore[assignment]
    cause = RuntimeError("plain")
    cause.__cause__ = KeyError(HOSTILE)
    context = RuntimeError("plain")
    context.__context__ = LookupError(HOSTILE)
    group = ExceptionGroup(HOSTILE, [LookupError(HOSTILE), ExceptionGroup("inner", [noted, cause])])
    syntax = SyntaxError(HOSTILE, (HOSTILE, 1, 1, HOSTILE))
    return [LookupError(HOSTILE), noted, odd, cause, context, group, syntax]


def log_all_that_others_choose(log: Any) -> int:
    """Log events with untrusted text, and return their number."""
    log = log.bind(bound=HOSTILE)
    log.info(HOSTILE)
    values = [
        HOSTILE,
        [HOSTILE],
        {HOSTILE: (HOSTILE, {HOSTILE: 1})},
        HOSTILE.encode(),
        Odd(),
        [Odd()],
        OSError(HOSTILE),
    ]
    for value in values:
        log.info("a value", value=value)
    log.info("a name", **{HOSTILE: 1})
    for error in failures():
        log.error("it failed", exc_info=error)
        try:
            raise error
        except BaseException:
            log.error("it was raised", exc_info=True)
    return 2 + len(values) + 2 * len(failures())


def test_console_logs_escape_newlines_and_control_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = Terminal()
    monkeypatch.setattr(sys, "stderr", printed)
    set_up_logs()
    count = log_all_that_others_choose(get_logger("ringcast"))
    own_colors = ("\x1b[0m", "\x1b[1m", "\x1b[2m", *(f"\x1b[{color}m" for color in range(30, 48)))
    text = printed.getvalue()
    for color in own_colors:
        text = text.replace(color, "")
    lines = text.split("\n")
    assert [line for line in lines if not line.isprintable()] == []
    assert [line for line in lines if line.strip().startswith(FORGED)] == []
    assert len([line for line in lines if line[:2].isdigit()]) == count
    assert text.count("a forged line") > count


def test_json_logs_escape_untrusted_text(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = io.StringIO()
    monkeypatch.setattr(sys, "stderr", printed)
    set_up_logs()
    count = log_all_that_others_choose(get_logger("ringcast"))
    events = [json.loads(line) for line in printed.getvalue().splitlines()]
    assert len(events) == count
    for text in texts_in(events):
        first, *more = text.split("\n")
        assert first.isprintable()
        assert all(line.isprintable() and line.startswith("  | ") for line in more)


def texts_in(value: Any) -> Iterator[str]:
    match value:
        case str():
            yield value
        case dict():
            for name, part in cast("dict[str, Any]", value).items():
                yield name
                yield from texts_in(part)
        case list():
            for part in cast("list[Any]", cast("object", value)):
                yield from texts_in(part)
        case _:
            pass


def test_printable_text_is_logged_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = io.StringIO()
    monkeypatch.setattr(sys, "stderr", printed)
    set_up_logs()
    get_logger("ringcast").info("grüße", actor="Cart['ann']", counts=[1, 2.5, None, {"a": True}])
    event = json.loads(printed.getvalue())
    assert (event["event"], event["actor"], event["counts"]) == ("grüße", "Cart['ann']", [1, 2.5, None, {"a": True}])


def test_places_in_code_keep_their_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    for stream in (io.StringIO(), Terminal()):
        structlog.reset_defaults()
        monkeypatch.setattr(sys, "stderr", stream)
        set_up_logs()
        get_logger("ringcast").warning("it stands still", stack='  File "a.py"\n    wait("\x1b")')
        said = stream.getvalue() if isinstance(stream, Terminal) else json.loads(stream.getvalue())["stack"]
        assert '  File "a.py"\n    wait("\\x1b")' in said


def test_the_application_configures_structlog_whenever_it_likes(capsys: pytest.CaptureFixture[str]) -> None:
    set_up_logs()
    log = get_logger("ringcast")
    log.error("before")
    assert not structlog.is_configured()
    own = io.StringIO()
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(own))
    log.error("after")
    assert json.loads(capsys.readouterr().err)["event"] == "before"
    assert "after" in own.getvalue()
    own.close()
    log.error("dropped")


@pytest.mark.parametrize(("form", "stream"), [("json", Terminal), ("text", io.StringIO)])
def test_a_variable_chooses_the_format(form: str, stream: type[io.StringIO], monkeypatch: pytest.MonkeyPatch) -> None:
    printed = stream()
    monkeypatch.setattr(sys, "stderr", printed)
    monkeypatch.setenv("RINGCAST_LOG_FORMAT", form)
    set_up_logs()
    get_logger("ringcast").error("hello", n=1)
    assert ('"n": 1' if form == "json" else "n=1") in printed.getvalue()
