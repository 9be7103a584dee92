"""Quotes, lists, sizes and durations are read alike in all variables, options and commands."""

from __future__ import annotations

import pytest

from ringcast._typed_text import parse_duration, parse_seconds, parse_size, quoted, split_list, split_pairs


@pytest.mark.parametrize(
    "text",
    [
        "a,b",
        "a b",
        " a ,\n\tb, ",
        ",a,,b",
        '"a,b"',
        "'a', 'b'",
        '"a" b',
        '""a","b""',
        "\u201ca b\u201d",
        "\u2018a\u2019,b",
    ],
)
def test_a_list_is_read_as_people_type_it(text: str) -> None:
    assert split_list(text) == ["a", "b"]


@pytest.mark.parametrize("text", ["camera:Bob's", r"port:\\.\COM3", "a#b", 'a"b"c', "[::1]:7400", "a=b=c"])
def test_other_characters_are_kept(text: str) -> None:
    assert split_list(text) == [text]


@pytest.mark.parametrize("text", ['"a', 'a="b', 'a="b"c', '"a"b', "=b", "a=1,=2"])
def test_quotes_that_enclose_nothing_whole_and_missing_names_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="no name, or its quotes"):
        split_pairs(text, values_have_spaces=True)


@pytest.mark.parametrize("value", ["", "a, b c=d", 'say "hi"', "Bob's"])
def test_a_quoted_value_comes_back(value: str) -> None:
    assert split_pairs(f"a={quoted(value)},b") == [("a", value), ("b", None)]


@pytest.mark.parametrize(
    ("text", "size"),
    [("1_000", 1000), ("4Gi", 4 << 30), ("4G", 4 * 10**9), ("1.5GiB", 3 << 29), ("64 mib", 64 << 20), ("2.0", 2)],
)
def test_sizes(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("30m", 1800), ("30min", 1800), ("1.5 h", 5400), ("500ms", 0.5), ("-PT2S", -2), ("1 day, 0:00:01", 86_401)],
)
def test_durations(text: str, seconds: float) -> None:
    assert parse_duration(text).total_seconds() == parse_seconds(text) == seconds


def test_a_duration_may_have_several_parts() -> None:
    assert parse_seconds("1h30m") == parse_seconds("1 h 29min 59s 1000ms") == 5400


@pytest.mark.parametrize("text", ["", "24", "1h30", "P", "PT", "5M", "1e9s", "99999999999d"])
def test_what_is_no_duration(text: str) -> None:
    with pytest.raises(ValueError, match="duration"):
        parse_duration(text)
