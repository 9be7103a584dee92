"""Errors reach `logging` once, with their exception."""

import logging
import sys
from collections.abc import Iterator

import pytest
import structlog

from ringcast.logger import get_logger
from ringcast.runtime.logs.setup import set_up_logs


@pytest.fixture(autouse=True)
def _as_in_a_new_process() -> Iterator[None]:
    before, handlers = structlog.get_config(), list(logging.root.handlers)
    structlog.reset_defaults()
    set_up_logs()
    yield
    structlog.configure(**before)
    logging.root.handlers[:] = handlers


def test_errors_become_records_and_warnings_do_not(caplog: pytest.LogCaptureFixture) -> None:
    log, error = get_logger("ringcast").bind(node="n1"), KeyError("x")
    log.warning("slow")
    log.error("100% failed", actor="Cart['a']", exc_info=error)
    try:
        raise error
    except KeyError:
        log.bind(trace=None).exception("of the %s", "application")
    log.critical("gone")
    assert [(one.levelname, one.getMessage(), one.exc_info and one.exc_info[1]) for one in caplog.records] == [
        ("ERROR", "100% failed (actor=Cart['a'], node=n1)", error),
        ("ERROR", "of the application (node=n1)", error),
        ("CRITICAL", "gone (node=n1)", None),
    ]
    assert vars(caplog.records[0])["ringcast"] == {"node": "n1", "actor": "Cart['a']"}


def test_only_a_job_has_its_task_in_the_message(caplog: pytest.LogCaptureFixture) -> None:
    log = get_logger("ringcast").bind(node="n1")
    log.error("actor failed", actor="Camera[1]", task="Camera.watch")
    log.error("job failed", actor="tasks.default['7']", method="run", task="shop.mail")
    assert caplog.messages == [
        "actor failed (actor=Camera[1], node=n1)",
        "job failed (actor=tasks.default['7'], method=run, task=shop.mail, node=n1)",
    ]
    assert vars(caplog.records[0])["ringcast"]["task"] == "Camera.watch"


@pytest.mark.parametrize(("form", "times"), [("", 1), ("json", 2)])
def test_a_handler_on_stderr_replaces_the_default_line(
    form: str, times: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGCAST_LOG_FORMAT", form)
    logging.root.addHandler(logging.StreamHandler(sys.stderr))
    get_logger("ringcast").error("it broke", actor="a\x1b[2J", exc_info=ValueError("x\nforged\x1b[2J"))
    printed = capsys.readouterr().err
    assert printed.count("it broke") == times
    assert "\x1b" not in printed
    assert "\nforged" not in printed


def test_structlog_that_ends_in_logging_gives_one_record(caplog: pytest.LogCaptureFixture) -> None:
    structlog.configure(logger_factory=structlog.stdlib.LoggerFactory())
    get_logger("ringcast").error("it broke")
    assert len(caplog.records) == 1


def test_a_failing_handler_costs_neither_the_node_nor_the_line(capsys: pytest.CaptureFixture[str]) -> None:
    logging.root.addHandler(logging.Handler())  # its `emit` raises
    get_logger("ringcast").error("it broke")
    assert "it broke" in capsys.readouterr().err
