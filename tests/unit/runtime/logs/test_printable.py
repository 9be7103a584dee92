"""Escaping of untrusted text in command-line output."""

import json

import click
import pytest

from ringcast.runtime.cli.inquiry import NoAnswerError
from ringcast.runtime.cli.options import run
from ringcast.runtime.cli.tables import print_line, show
from ringcast.runtime.logs.printable import as_json, on_lines, on_one_line

HOSTILE = "ann\nforged\x1b[2J\x9b2J\x7f\u202e\u2028\ud800"


def test_text_is_printed_on_one_line_or_on_marked_lines() -> None:
    assert on_one_line("grüße 'ann'") == "grüße 'ann'"
    assert on_one_line(HOSTILE) == r"ann\nforged\x1b[2J\x9b2J\x7f\u202e\u2028\ud800"
    spaced = "10\xa0€ 山\u3000川 👩\u200d👧 a\u200cb"
    assert on_one_line(spaced) == spaced
    assert on_lines("one\ntwo\r\x1b") == "one\n  | two\\r\\x1b"


def test_json_is_printable_and_the_same_document() -> None:
    document = {HOSTILE: [HOSTILE, "grüße", "\U000e0001"]}
    printed = as_json(document)
    assert printed.isprintable()
    assert "grüße" in printed
    assert json.loads(printed) == document


def test_text_from_members_cannot_break_tables_or_lines(capsys: pytest.CaptureFixture[str]) -> None:
    show(("node", "count"), [(HOSTILE, 1), ("b", 2)])
    print_line(f"node {HOSTILE}")
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 5
    assert all(line.isprintable() for line in lines)
    assert lines[-1].startswith("  | forged")


def test_a_nodes_answer_is_quoted_in_errors() -> None:
    async def ask() -> None:
        raise NoAnswerError(HOSTILE)

    with pytest.raises(click.ClickException) as caught:
        run(ask())
    assert caught.value.message.splitlines()[1].startswith("  | forged")
