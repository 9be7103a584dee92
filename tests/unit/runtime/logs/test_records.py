"""`ringcast logs` gets no more of a record than the application's handlers do, and changes nothing for them."""

import contextlib
import html
import io
import json
import logging
import logging.handlers
import queue
import re
import sys
from collections.abc import Callable, Generator
from typing import Any

import pytest
import structlog

from ringcast.logger import get_logger
from ringcast.runtime.logs.keeping import keeping_lines
from ringcast.runtime.logs.recent import RecentLog
from ringcast.runtime.logs.records import QUEUED_MAX, watch_records
from ringcast.runtime.logs.tracebacks import keep_traceback

app = logging.getLogger("kept.app")
own = get_logger("ringcast").bind(node="n")

FAILURE = ["builtins:OSError", "hunter2", 'Traceback:\n  File "a.py", line 1, in f\nOSError: hunter2\n', None]


@contextlib.contextmanager
def kept(*handlers: logging.Handler) -> Generator[list[str]]:
    """Give the root logger only these handlers, without pytest's. Afterwards the list has the kept texts."""
    log = RecentLog()
    texts: list[str] = []
    watch_records()
    level = logging.root.level
    with pytest.MonkeyPatch.context() as patch, keeping_lines("n", log):
        patch.setattr(logging.root, "handlers", list(handlers))
        try:
            yield texts
        finally:
            logging.root.setLevel(level)
    texts += [row["text"] for row in log.read(None, 0)["rows"]]


def handler(*filters: Callable[[logging.LogRecord], Any], level: int = 0) -> logging.StreamHandler[io.StringIO]:
    made = logging.StreamHandler(io.StringIO())
    made.setLevel(level)
    made.filters = list(filters)
    return made


def redact(record: logging.LogRecord) -> bool:
    record.msg = record.getMessage().replace("hunter2", "***")
    record.args = None
    return True


def drop(record: logging.LogRecord) -> bool:
    return "hunter2" not in record.getMessage()


class Masking(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return super().format(record).replace("hunter2", "***")


def masking() -> logging.Handler:
    made = handler()
    made.setFormatter(Masking())
    return made


def test_the_last_resort_and_basic_config_work_as_before(capsys: pytest.CaptureFixture[str]) -> None:
    with kept() as texts:
        app.info("below the level")
        app.warning("no handler")
        assert logging.root.handlers == []
        logging.basicConfig(level=logging.INFO, format="<%(message)s>")
        app.info("configured %d", 1)
    assert capsys.readouterr().err == "no handler\n<configured 1>\n"
    assert texts == ["no handler", "configured 1"]


def test_an_enabled_record_is_kept_without_any_handler() -> None:
    with kept() as texts:
        logging.root.setLevel(logging.INFO)
        app.info("unprinted")
    assert texts == ["unprinted"]


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("redacting", [lambda: handler(redact), masking])
def test_what_one_handler_redacts_is_redacted(redacting: Callable[[], logging.Handler], order: int) -> None:
    with kept(*[redacting(), handler()][::order]) as texts:
        app.warning("password %s", "hunter2")
        app.warning("harmless")
    assert texts == ["password ***", "harmless"]


def test_what_one_handler_drops_is_dropped() -> None:
    with kept(handler(), handler(drop)) as texts:
        app.warning("password hunter2")
        app.warning("harmless")
    assert texts == ["harmless"]


def test_a_filter_that_selects_by_level_or_logger_drops_nothing() -> None:
    selective = handler(lambda record: record.levelno < logging.WARNING), handler(logging.Filter("audit").filter)
    with kept(*selective, handler(level=logging.WARNING)) as texts:
        app.error("for the third")
    assert texts == ["for the third"]


def test_a_record_below_the_level_of_all_handlers_has_passed_no_filter() -> None:
    with kept(handler(redact, level=logging.ERROR)) as texts:
        app.warning("password hunter2")
    assert texts == []


def test_a_filter_sees_each_record_once() -> None:
    seen: list[str] = []
    with kept(handler(lambda record: seen.append(record.msg) or True)):
        app.warning("one")
    assert seen == ["one"]


@pytest.mark.parametrize("beside", [[], [handler()]])
def test_the_filters_behind_a_queue_apply(beside: list[logging.Handler]) -> None:
    records = queue.Queue[logging.LogRecord]()
    listener = logging.handlers.QueueListener(records, handler(lambda record: "card" not in record.msg, redact))
    with kept(logging.handlers.QueueHandler(records), *beside) as texts:
        listener.start()
        app.warning("password %s", "hunter2")
        app.warning("card 4111")
        listener.stop()
    assert texts == ["password ***"]


def test_a_copy_in_a_queue_does_not_undo_a_later_redaction() -> None:
    records = queue.Queue[logging.LogRecord]()
    listener = logging.handlers.QueueListener(records, handler())
    with kept(logging.handlers.QueueHandler(records), handler(redact)) as texts:
        app.warning("password hunter2")
        listener.start()
        listener.stop()
    assert texts == ["password ***"]


def test_a_malformed_message_raises_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging, "raiseExceptions", False)
    with kept(handler()) as texts:
        app.warning("%d", "text")  # type: ignore[unused-ignore]
    assert texts == []


@pytest.mark.parametrize(
    ("handlers", "wanted"),
    [([], ["broken why=hunter2"]), ([handler(redact)], ["broken (node=n, why=***)"]), ([handler(drop)], [])],
)
def test_an_error_of_the_node_is_kept_once_behind_the_filters(
    handlers: list[logging.Handler], wanted: list[str]
) -> None:
    with kept(*handlers) as texts:
        own.error("broken", why="hunter2")
    assert texts == wanted


@pytest.mark.parametrize("output", ["print", "logging", "ringcast's"])
def test_the_applications_processors_apply(output: str) -> None:
    def render(_logger: object, _method: str, event: Any) -> str:
        return f"{event['event']} {event['why']}".replace("hunter2", "***")

    before = structlog.get_config()
    factories = {"print": structlog.PrintLoggerFactory(), "logging": structlog.stdlib.LoggerFactory()}
    structlog.configure(processors=[render], logger_factory=factories.get(output))
    try:
        with kept(handler()) as texts:
            logging.root.setLevel(logging.INFO)
            log = get_logger("ringcast").bind(node="n")
            log.info("fine", why="hunter2")
            log.error("broken", why="hunter2")
            keep_traceback(FAILURE)
    finally:
        structlog.configure(**before)
    places = 'Traceback (most recent call last):\n  File "a.py", line 1, in f\nbuiltins:OSError'
    assert texts == ["fine ***", "broken ***", places]


def test_the_traceback_of_an_attempt_is_redacted_but_not_logged() -> None:
    redacting = handler(redact)
    with kept(redacting) as texts:
        keep_traceback(FAILURE)
    assert texts == ['Traceback:\n  File "a.py", line 1, in f\nOSError: ***']
    assert redacting.stream.getvalue() == ""


@contextlib.contextmanager
def queued(*handlers: logging.Handler) -> Generator[logging.Handler]:
    records = queue.Queue[logging.LogRecord]()
    listener = logging.handlers.QueueListener(records, *handlers)
    listener.start()
    try:
        yield logging.handlers.QueueHandler(records)
    finally:
        listener.stop()


class Delegating(logging.Handler):
    def __init__(self, inner: logging.Handler) -> None:
        super().__init__()
        self.inner = inner

    def emit(self, record: logging.LogRecord) -> None:
        self.inner.handle(record)


class MaskingWriter(logging.StreamHandler[io.StringIO]):
    def emit(self, record: logging.LogRecord) -> None:
        self.stream.write(self.format(record).replace("hunter2", "***") + "\n")


class MaskingCopier(logging.StreamHandler[io.StringIO]):
    def emit(self, record: logging.LogRecord) -> None:
        copied = logging.makeLogRecord(vars(record))
        redact(copied)
        super().emit(copied)


class MaskingPrinter(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        print(record.getMessage().replace("hunter2", "***"))


@pytest.mark.parametrize("kind", [MaskingWriter, MaskingCopier, MaskingPrinter])
def test_what_a_handler_redacts_in_emit_is_not_kept(kind: Any, capsys: pytest.CaptureFixture[str]) -> None:
    stream = io.StringIO()
    made = kind() if kind is MaskingPrinter else kind(stream)
    with kept(handler(), made) as texts:
        app.warning("the password is %s", "hunter2")
        app.warning("no secret")
    assert texts == ["the password is ***", "no secret"]
    assert stream.getvalue() + capsys.readouterr().out == "the password is ***\nno secret\n"
    assert getattr(made, "stream", stream) is stream


class Sending(logging.Handler):
    """Has no stream, like a handler that sends its records to a service."""

    def __init__(self, text_of: Callable[[logging.LogRecord], object]) -> None:
        super().__init__()
        self.text_of = text_of
        self.sent: list[object] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.sent.append(self.text_of(record))


PASSWORD = re.compile(r"hunter\d")


def from_redacted_copy(record: logging.LogRecord) -> str:
    return logging.makeLogRecord(vars(record) | {"args": record.args and ("***",)}).getMessage()


@pytest.mark.parametrize("is_alone", [True, False])
@pytest.mark.parametrize(
    "text_of",
    [
        lambda record: re.sub(r"hunter\d", "[secret]", record.getMessage()),
        lambda record: PASSWORD.sub("", json.dumps({"text": record.getMessage()})),
        lambda record: re.sub(rb"hunter\d", b"", record.getMessage().encode()),
        from_redacted_copy,
    ],
)
def test_what_a_handler_without_a_stream_redacts_is_not_kept(text_of: Any, is_alone: bool) -> None:
    made = Sending(text_of)
    with kept(*([] if is_alone else [handler()]), made) as texts:
        app.warning("the password is %s", "hunter2")
        app.warning("no secret")
    assert texts == ["the password is ***", "no secret"]
    assert len(made.sent) == 2
    assert sys.getprofile() is None


@pytest.mark.parametrize(
    "text_of",
    [
        lambda record: record.getMessage().replace("hunter2", ""),
        lambda record: json.dumps([record.getMessage()]).encode().replace(b"hunter2", b""),
        lambda record: [str(one).replace("hunter2", "") for one in record.args],
    ],
)
def test_a_text_is_withheld_if_it_is_unknown_what_a_handler_has_replaced(text_of: Any) -> None:
    with kept(handler(), Sending(text_of)) as texts:
        app.warning("the password is %s", "hunter2")
    [text] = texts
    assert re.fullmatch(r"\*\*\* \(test_records.py:\d+; Sending edits this text in emit: .*\)", text)


def test_a_handler_that_only_quotes_a_text_hides_nothing() -> None:
    def quoted(record: logging.LogRecord) -> object:
        return record.name.replace(".", "/"), re.sub(r"\s+", "+", html.escape(record.getMessage()))

    with kept(Sending(quoted)) as texts:
        app.warning("order <%s> is late", 7)
    assert texts == ["order <7> is late"]


class AsJson(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return json.dumps({"message": record.getMessage(), "error": repr(record.exc_info and record.exc_info[1])})


class OncePerProcess:
    def __init__(self) -> None:
        self.seen: list[str] = []

    def __call__(self, record: logging.LogRecord) -> bool:
        self.seen.append(record.msg)
        return len(self.seen) == 1


def only_the_app(record: logging.LogRecord) -> bool:
    return record.name == app.name


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize(
    ("make", "left"),
    [
        (lambda: handler(redact), "***"),
        (lambda: handler(redact, level=logging.ERROR), "***"),
        (lambda: handler(only_the_app, redact), "***"),
        (masking, "***"),
        (lambda: handler(only_the_app), "hunter2"),
        (lambda: handler(drop), None),
    ],
)
def test_the_nodes_other_events_pass_the_filters_without_being_logged(
    make: Callable[[], Any], left: str | None, is_queued: bool
) -> None:
    last = make()
    with queued(last) as front, kept(front if is_queued else last) as texts:
        own.info("fine", why="hunter2")
        keep_traceback(FAILURE)
    traceback = f'Traceback:\n  File "a.py", line 1, in f\nOSError: {left}'
    assert texts == ([] if left is None else [f"fine why={left}", traceback])
    assert last.stream.getvalue() == ""


@pytest.mark.parametrize(("record_filter", "wanted"), [(redact, ["fine why=***"]), (drop, [])])
def test_the_filters_of_ringcasts_logger_apply_to_its_events(
    record_filter: Any, wanted: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logging.getLogger("ringcast"), "filters", [record_filter])
    with kept() as texts:
        own.info("fine", why="hunter2")
    assert texts == wanted


def test_an_event_has_no_values_if_the_filters_are_in_another_process() -> None:
    with kept(logging.handlers.QueueHandler(queue.Queue[logging.LogRecord]())) as texts:
        own.info("fine", why="hunter2")
        own.bind(trace="t").info("the application's hunter2")
    assert texts == ["fine"]


def test_an_event_does_not_use_up_a_filters_allowance() -> None:
    limited = handler(OncePerProcess())
    with kept(limited):
        own.info("fine")
        keep_traceback(FAILURE)
        app.warning("the first")
    assert limited.stream.getvalue() == "the first\n"


def test_an_error_of_the_node_is_kept_though_the_handlers_are_for_other_loggers() -> None:
    with kept(handler(only_the_app, redact)) as texts:
        own.error("broken", why="hunter2")
    assert texts == ["broken (node=n, why=***)"]


def test_a_formatter_that_rearranges_does_not_undo_anothers_redaction() -> None:
    as_json = handler()
    as_json.setFormatter(AsJson())
    with kept(masking(), as_json) as texts:
        app.error("password hunter2", exc_info=OSError("full"))
    assert texts == ['{"message": "password ***", "error": "OSError(\'full\')"}']


@pytest.mark.parametrize("beside", [[], [handler()]])
@pytest.mark.parametrize("wrap", [Delegating, lambda inner: logging.handlers.MemoryHandler(3, target=inner)])
def test_the_filters_behind_another_handler_apply(wrap: Any, beside: list[logging.Handler]) -> None:
    with kept(wrap(handler(lambda record: "card" not in record.msg, redact)), *beside) as texts:
        app.warning("password %s", "hunter2")
        app.warning("card 4111")
        app.warning("harmless")
    assert texts == ["password ***", "harmless"]


def test_the_filters_behind_two_queues_apply() -> None:
    with kept() as texts, queued(handler(drop)) as second, queued(handler()) as first:
        logging.root.handlers = [first, second]
        app.warning("password hunter2")
        app.warning("harmless")
    assert texts == ["harmless"]


def test_a_long_backlog_in_a_queue_is_kept_whole() -> None:
    records = queue.SimpleQueue[logging.LogRecord]()
    burst = [str(number) for number in range(QUEUED_MAX + 20)]
    with kept(logging.handlers.QueueHandler(records)) as texts:
        for text in burst:
            app.warning(text)
        with logging.handlers.QueueListener(records, handler()):
            pass
    assert texts == burst


def test_the_places_in_an_exception_group_are_kept_without_its_texts() -> None:
    place = '    |   File "a.py", line 1, in f'
    with kept(logging.handlers.QueueHandler(queue.Queue[logging.LogRecord]())) as texts:
        keep_traceback(["ExceptionGroup", "", f'{place}\n    | OSError: in\n  File "hunter2"\n', None])
    assert texts == [f"Traceback (most recent call last):\n{place}\nExceptionGroup"]


def test_a_silenced_logger_is_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "handlers", [logging.NullHandler()])
    monkeypatch.setattr(app, "propagate", False)
    with kept() as texts:
        app.warning("password hunter2")
    assert texts == []
