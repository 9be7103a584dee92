"""When a worker gives up a release that crashes."""

import pytest

from ringcast.runtime.cli.releases.release import CodeRelease
from ringcast.runtime.cli.releases.restart_note import EARLY, RestartNote

RELEASE = CodeRelease(1, "a" * 16)


@pytest.mark.parametrize(
    ("lives", "given_up"),
    [
        ([0], [False]),
        ([0, EARLY - 1, 0], [False, True, True]),
        ([EARLY, 0, 0], [False, False, True]),
        ([0, EARLY, 0], [False, False, False]),
    ],
)
def test_two_early_crashes_in_a_row_count(lives: list[float], given_up: list[bool]) -> None:
    note = RestartNote("worker", RELEASE.feature)
    assert [note.count_exit(139, seconds) is not None for seconds in lives] == given_up


@pytest.mark.parametrize(
    ("target", "is_orderly", "code"), [("", False, 1), (RELEASE.feature, True, 75), (RELEASE.feature, False, 0)]
)
def test_other_exits_do_not(target: str, is_orderly: bool, code: int) -> None:
    note = RestartNote("worker", target, is_orderly)
    assert [note.count_exit(code, 0) for _ in range(3)] == [None] * 3


def test_a_release_that_is_deployed_again_starts_afresh() -> None:
    note = RestartNote("worker", RELEASE.feature, failures={RELEASE.digest: "why"}, crashes={RELEASE.digest: 2})
    note.forgive(RELEASE.digest)
    assert (note.count_exit(139, 0), note.failures) == (None, {})
