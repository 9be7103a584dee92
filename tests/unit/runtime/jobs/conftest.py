import pytest

from .functions import attempts


@pytest.fixture(autouse=True)
def _forget_attempts() -> None:
    attempts.clear()
