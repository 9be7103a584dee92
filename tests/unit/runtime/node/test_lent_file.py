"""A machine whose lent SQLite file has gone does not serve an empty one."""

from pathlib import Path

import pytest

from ringcast import ConfigError, DurableActor, Node
from tests.borrowing import borrowing_on_loopback


class Tally(DurableActor[int], name="test_lent_file.Tally"):
    async def add(self) -> int:
        self.state += 1
        return self.state


async def count(folder: Path, file: str = "lab.db") -> int:
    async with Node(store=f"sqlite:///{folder / file}", data_dir=folder / "data", discovery=[]) as node:
        return await node.ref(Tally, "a").add()


def move(source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    for path in source.glob("lab.db*"):
        path.rename(target / path.name)


async def test_a_missing_file_is_refused_until_it_is_back(tmp_path: Path) -> None:
    with borrowing_on_loopback():
        assert await count(tmp_path) == 1
        move(tmp_path, tmp_path / "away")
        for _ in range(2):
            with pytest.raises(ConfigError, match=r"lab\.db is missing"):
                await count(tmp_path)
        move(tmp_path / "away", tmp_path)
        assert await count(tmp_path) == 2


async def test_an_empty_file_or_another_path_starts_anew(tmp_path: Path) -> None:
    with borrowing_on_loopback():
        await count(tmp_path)
        move(tmp_path, tmp_path / "away")
        (tmp_path / "lab.db").touch()
        assert await count(tmp_path) == 1
        assert await count(tmp_path, "other.db") == 1


async def test_a_node_on_the_loopback_starts_anew_without_its_file(tmp_path: Path) -> None:
    await count(tmp_path)
    move(tmp_path, tmp_path / "away")
    assert await count(tmp_path) == 1
