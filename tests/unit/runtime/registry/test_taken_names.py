"""The index of names tells the spawns of one name apart."""

from __future__ import annotations

from dataclasses import replace

from ringcast import PERMANENT
from ringcast.actors.spawned import SPAWNED
from ringcast.runtime.registry.claim_ids import is_claim_of, new_claim_id
from ringcast.runtime.registry.rows import RegistryRow
from ringcast.runtime.registry.taken_names import TakenName, TakenNames, name_in


def test_a_name_may_have_a_slash() -> None:
    row = RegistryRow(("Heater", "/Home/a/b"), b"", PERMANENT, None, True, False, "claim", None, (0, 0))
    assert name_in(row) == TakenName("Heater", "Home/a/b", "", "claim")
    child = name_in(replace(row, parent=("Home", (SPAWNED, "/Home"))))
    assert (child.name, child.parent_path, child.path) == ("a/b", "/Home", row.path)


def test_the_end_of_one_spawn_leaves_the_others_of_its_name() -> None:
    index = TakenNames()
    first = TakenName("Heater", "hall", "", "1")
    second = first._replace(claim="2")
    child = TakenName("Heater", "attic", "/Home", "3")
    assert [index.add(entry) for entry in (first, second, child, first)] == [True, True, True, False]
    assert list(index) == [first, second, child]
    assert index.under_root("Heater") == [first, second]
    assert [index.remove(first), index.remove(first)] == [True, False]
    assert index.first("Heater", "hall") == second
    assert index.remove(second)
    assert index.first("Heater", "hall") is None
    assert index.remove(child)
    assert index.by_class == {}


def test_a_claim_names_the_incarnation_that_has_made_it() -> None:
    claim = new_claim_id(("node", 17), 3)
    assert [is_claim_of(claim, spawner) for spawner in [("node", 17), ("node", 1)]] == [True, False]
