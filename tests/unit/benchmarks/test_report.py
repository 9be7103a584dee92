"""The table that ``calls`` prints."""

from dataclasses import replace

import pytest

from benchmarks.calls.rows import ROWS, Cost
from benchmarks.calls.worker import CENTS, Load

BY_NAME = {row.name: row for row in ROWS}


def cells(name: str, *microseconds: float, at_least: float | None = None) -> list[str]:
    row = replace(BY_NAME[name], at_least=at_least)
    return row.cells({work: [Cost(time, 2 * time)] for work, time in zip(row.works, microseconds, strict=True)})[1:]


def test_a_time_is_judged_as_a_multiple_of_its_baseline() -> None:
    assert cells("local-unsampled", 4, 2) == ["4.0 µs", "plain: 2.0 µs", "2.00", "≤ 2", "yes"]
    assert cells("local-unsampled", 4.1, 2)[-1] == "NO"


def test_a_rate_is_judged_against_the_quicker_peer() -> None:
    assert cells("peers-plain", 5, 100, 20, at_least=3) == ["200,000 /s", "xoscar: 50,000 /s", "4.00", "≥ 3", "yes"]
    assert cells("peers-plain", 5, 10, 20, at_least=3) == ["200,000 /s", "casty: 100,000 /s", "2.00", "≥ 3", "NO"]


def test_a_model_is_allowed_the_cpu_time_of_a_plain_call_and_one_and_a_half_of_pydantic() -> None:
    assert cells("remote-model", 10, 4, 4) == ["20.0 µs of CPU", "allowed: 20.0 µs", "1.00", "", ""]


def test_a_ratio_is_taken_within_each_round() -> None:
    row = BY_NAME["local-keyword"]
    ours, plain = ([Cost(time, time) for time in times] for times in ((2, 4, 4), (2, 2, 4)))
    assert row.cells({row.work: ours, row.beside[0]: plain})[3] == "1.00"


def test_memory_is_judged_by_itself() -> None:
    assert cells("streams", 21) == ["21.0 KB", "", "", "≤ 20 KB", "NO"]


def test_one_peer_alone_gives_no_verdict() -> None:
    row = BY_NAME["peers-plain"]
    assert row.cells({work: [Cost(1, 1)] for work in row.works[:2]})[-1] == "not measured"


def test_a_row_is_chosen_by_whole_words() -> None:
    assert [row.name for row in ROWS if row.is_chosen_by("model")] == ["local-model", "remote-model", "peers-model"]
    assert not any(row.is_chosen_by("mod") for row in ROWS)


async def test_a_load_with_a_wrong_answer_is_not_timed() -> None:
    async def wrong(cents: int) -> int:
        return cents + 1

    with pytest.raises(RuntimeError, match=f"the answer was {CENTS + 1}"):
        await Load([wrong]).warm_up()
