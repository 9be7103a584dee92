"""An unnamed child is stopped after a loss of rows only if it is certain that it must end with its parent."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ringcast import TEMPORARY, NodeConfig, props
from ringcast.discovery.member import Identity
from ringcast.runtime.registry.claim_ids import new_claim_id
from ringcast.runtime.supervision.survivors import SurvivorRepair
from ringcast.testing import cluster, run
from tests.simulation.trees import mass_loss
from tests.unit.runtime.registry_model import a_row


@pytest.mark.parametrize(("ends", "is_stopped"), [(True, True), (False, False), (None, False)])
def test_a_child_whose_parents_node_is_gone_is_stopped_only_if_its_claim_says_so(
    ends: bool | None, is_stopped: bool
) -> None:
    without_members: Any = SimpleNamespace(identity_of=dict[str, Identity]().get)
    repair = SurvivorRepair(without_members, without_members, without_members)
    child = a_row("/shop/1", is_named=False, claim=new_claim_id(("a", 1), 0, ends_with_parent=ends))
    assert repair._has_lost_its_parent(child) == is_stopped


@pytest.mark.slow
def test_a_child_of_a_temporary_parent_survives(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story() -> None:
        config = NodeConfig(task_slots=0)
        async with cluster(5, split_brain="store", config=config, hosts=[mass_loss.__name__]) as c:
            seen = mass_loss.Observations(c)
            monkeypatch.setattr(mass_loss, "OBSERVATIONS", [seen])
            for shop in range(60):
                await c.node(0).spawn(props(mass_loss.Branch, shop, 1), f"shop{shop}", TEMPORARY)
            await asyncio.sleep(1.0)

            for victim in c.running[2:]:
                await c.kill(victim)
            await asyncio.sleep(mass_loss.HEALING_SECONDS)

            nodes = {node.name for node in c.running}
            children = [one for one in seen.started if one.parent is not None and one.node in nodes]
            assert children
            assert [child.shop for child in children if child not in seen.live] == []

    run(story, 0)
