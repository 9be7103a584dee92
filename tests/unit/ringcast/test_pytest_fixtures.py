"""The fixtures of the pytest plugin, in a project without configuration."""

import inspect

import pytest

from ringcast import pytest_plugin

pytest_plugins = ["pytester"]

TESTS = """
import pytest
from ringcast import DurableActor

class Tally(DurableActor[int], name="fixtures.Tally"):
    async def add(self):
        self.state += 1
        return self.state

@pytest.fixture
def anyio_backend():
    return "asyncio"

@pytest.mark.{runner}
@pytest.mark.parametrize("ringcast_options", [dict(labels=dict(zone=zone)) for zone in "ab"])
async def test_each_test_begins_with_empty_state(ringcast_node, ringcast_options):
    assert await ringcast_node.ref(Tally, "t").add() == 1
    assert [dict(member.labels) for member in ringcast_node.members] == [ringcast_options["labels"]]
"""


@pytest.mark.slow
def test_each_test_gets_a_node_on_its_own_loop(pytester: pytest.Pytester) -> None:
    for runner in ("asyncio", "anyio"):
        source = TESTS.format(runner=runner).replace("fixtures.", f"{runner}.")
        (pytester.path / f"test_{runner}.py").write_text(source)
    pytester.runpytest_subprocess().assert_outcomes(passed=4)


def test_the_annotations_of_the_fixtures_can_be_evaluated() -> None:
    """pytest before 8.4.2 evaluates them at its start, in every project that has ringcast installed."""
    fixtures = (pytest_plugin.ringcast_store, pytest_plugin.ringcast_node, pytest_plugin._ringcast_anyio_node)
    for fixture in fixtures:
        assert "return" in inspect.get_annotations(inspect.unwrap(fixture))
