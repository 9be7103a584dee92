from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.agents.provider import Provider, serve


@pytest.fixture
def provider() -> Iterator[Provider]:
    with serve() as serving:
        yield serving


@pytest.fixture
def diary(tmp_path: Path) -> Path:
    (path := tmp_path / "diary").touch()
    return path
