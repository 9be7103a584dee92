"""A payload names its own file first, and then the kept values that it refers to."""

from typing import Any

import pytest

from ringcast.runtime.workers.payloads import file_in, handles_in, kept_in


@pytest.mark.parametrize(
    ("payload", "file", "kept"),
    [(7, None, []), (b"pickle", None, []), ([b"pickle", "a"], None, ["a"]), (["own", "a", "b"], "own", ["a", "b"])],
)
def test_the_handles_of_a_payload(payload: Any, file: str | None, kept: list[str]) -> None:
    assert (file_in(payload), kept_in(payload)) == (file, kept)
    assert handles_in(payload) == (kept if file is None else [file, *kept])
