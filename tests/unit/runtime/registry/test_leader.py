"""`Leader` and `Replicas` in a model cluster that loses, duplicates and delays messages."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from ringcast.actors.spawned import SPAWNED, is_spawned
from ringcast.actors.supervision import PERMANENT, TEMPORARY, TRANSIENT, Restart
from ringcast.discovery.member import Identity, View
from ringcast.runtime.registry.decisions import (
    LEAVES,
    Begin,
    Gone,
    Located,
    Moved,
    Noted,
    ReplyEffect,
    SpawnReply,
    Unplaced,
)
from ringcast.runtime.registry.leader import Leader
from ringcast.runtime.registry.leading.review import ReviewPhase
from ringcast.runtime.registry.messages import BATCH, FetchRows, Message, Put, PutAck
from ringcast.runtime.registry.replicas import REPEAT, Replicas
from ringcast.runtime.registry.replication.effects import SendToMember
from ringcast.runtime.registry.replication.holders import REPLICAS
from ringcast.runtime.registry.replication.local_replicas import Replica
from ringcast.runtime.registry.rows import Notes, RegistryRow, row_from_wire
from ringcast.runtime.registry.watch_log import WatchChange
from tests.unit.runtime.registry_model import World, a_row, view

FIVE = ("a", "b", "c", "d", "e")
A = a_row("/a")


def test_a_claim_is_answered_after_replication_and_start() -> None:
    world = World(FIVE)
    reply = world.claim(A)
    assert isinstance(reply, SpawnReply)
    assert reply.is_new
    assert reply.row.host is not None
    assert world.begun == [(reply.row.host[0], A.id)]
    assert len(world.holders_of(A.id)) == REPLICAS
    assert world.where(A.id) == Located(reply.row.host)


def test_reconciling_leaves_a_running_actor_alone() -> None:
    world = World(FIVE)
    reply = world.claim(A)
    assert isinstance(reply, SpawnReply)
    leader = world.members[world.leader(A.id)]
    assert leader._reviews._reconcile(reply.row, ReviewPhase.STILL_LED) == []
    world.run_until_quiet()
    assert len(world.begun) == 1


def test_claiming_a_live_name_returns_its_actor() -> None:
    world = World(FIVE)
    first, second = world.ask(A.id, "claim", A), world.ask(A.id, "claim", a_row("/a", claim="other"))
    world.run_until_quiet()
    one, two = world.answers[first], world.answers[second]
    assert isinstance(one, SpawnReply)
    assert isinstance(two, SpawnReply)
    assert (one.is_new, two.is_new) == (True, False)
    again = world.claim(a_row("/a", claim="third"))
    assert isinstance(again, SpawnReply)
    assert not again.is_new
    assert len(world.begun) == 1


def test_an_ended_row_is_forgotten_by_all_and_its_name_is_free() -> None:
    world = World(FIVE)
    world.claim(A)
    token = world.ask(A.id, "ended", A.id, ("nobody", 1), "stopped")
    assert world.answers[token] == Gone(None), "a report of another host changes nothing"
    assert world.end(A.id) == Gone("stopped")
    assert world.holders_of(A.id) == []
    assert world.where(A.id) == Gone(None)
    assert isinstance(world.claim(A), SpawnReply)


def test_while_copies_learn_of_an_end_the_name_is_not_free() -> None:
    world = World(FIVE)
    world.claim(A)
    host = world.host_of(A.id)
    assert host is not None
    del world.running[host][A.id]
    ended = world.ask(A.id, "ended", A.id, (host, 1), "stopped")
    again = world.ask(A.id, "ended", A.id, (host, 1), "stopped")
    where = world.ask(A.id, "where", A.id)
    released = world.ask(A.id, "released", A.id, (host, 1))
    claim = world.ask(A.id, "claim", A)
    assert isinstance(world.answers[claim], Moved)
    assert world.answers[released] == Gone(None)
    world.run_until_quiet()
    assert world.answers[ended] == world.answers[again] == world.answers[where] == Gone("stopped")


@pytest.mark.parametrize("restart", [PERMANENT, TRANSIENT])
def test_an_actor_lost_with_its_host_restarts_elsewhere(restart: Restart) -> None:
    world = World(FIVE)
    world.claim(a_row("/a", restart))
    host = world.host_of(A.id)
    assert host is not None
    world.lose(host)
    assert world.host_of(A.id) not in (None, host)
    assert len(world.holders_of(A.id)) == REPLICAS
    assert sum(core.restarts for core in world.members.values()) == 1


def test_a_temporary_actor_is_lost_with_its_host() -> None:
    world = World(FIVE)
    world.claim(a_row("/a", TEMPORARY))
    world.lose(str(world.host_of(A.id)))
    assert world.host_of(A.id) is None
    assert world.where(A.id) == Gone(None)


def test_two_of_three_replicas_may_be_lost_at_once() -> None:
    world = World(FIVE)
    rows = [a_row(f"/{n}") for n in range(40)]
    for row in rows:
        world.claim(row)
    world.lose("a", "b")
    assert all(world.host_of(row.id) in ("c", "d", "e") for row in rows)
    assert all(world.holders_of(row.id) == ["c", "d", "e"] for row in rows)


def test_a_joiner_takes_its_share_of_the_rows_and_others_forget_them() -> None:
    world = World(("a", "b", "c", "d"))
    rows = [a_row(f"/{n}") for n in range(40)]
    for row in rows:
        world.claim(row)
    hosts = {row.id: world.host_of(row.id) for row in rows}
    world.install(view(2, "a", "b", "c", "d", "e"))
    world.run_until_quiet()
    assert any("e" in world.holders_of(row.id) for row in rows)
    assert all(len(world.holders_of(row.id)) == REPLICAS for row in rows)
    assert {row.id: world.host_of(row.id) for row in rows} == hosts, "nothing moves because of a join"
    assert all(core.replicas.is_clear for core in world.members.values())


def test_a_new_leader_repeats_its_requests() -> None:
    world = World(FIVE[:4])
    rows = [a_row(f"/{n}") for n in range(40)]
    for row in rows:
        world.claim(row)
    world.install(view(2, *FIVE))
    lost: list[Message] = []
    for _ in range(10):
        for node in sorted(world.members):
            world.do(node, world.members[node].flush())
        lost += [message for _, _, message in world.wires if isinstance(message, FetchRows)]
        world.wires = [wire for wire in world.wires if not isinstance(wire[2], FetchRows)]
        world.deliver()
    assert lost
    world.run_until_quiet()
    assert all(len(world.holders_of(row.id)) == REPLICAS for row in rows)
    assert all(isinstance(world.where(row.id), Located) for row in rows)


def test_a_node_that_leaves_gives_its_actors_and_its_rows_away() -> None:
    world = World(FIVE)
    world.claim(A)
    host = str(world.host_of(A.id))
    world.install(view(2, *FIVE, leaving=host))
    del world.running[host][A.id]
    released = world.ask(A.id, "released", A.id, (host, 1))
    again = world.ask(A.id, "released", A.id, (host, 1))
    world.run_until_quiet()
    new = world.host_of(A.id)
    assert new not in (None, host)
    assert world.answers[released] == world.answers[again] == Located((str(new), 1))
    assert world.answers[world.ask(A.id, "released", A.id, (host, 1))] == Located((str(new), 1))
    assert world.members[host].replicas.is_clear
    assert host not in world.holders_of(A.id)


def test_a_leaving_node_does_not_wait_for_unplaceable_actors() -> None:
    world = World(FIVE)
    world.claim(A)
    host = str(world.host_of(A.id))
    del world.running[host][A.id]
    world.homeless.add(A.id)
    token = world.ask(A.id, "released", A.id, (host, 1))
    world.run_until_quiet()
    assert world.answers[token] == Gone(None)


def test_an_unplaceable_actor_waits_with_a_reason_until_a_host_fits() -> None:
    world = World(FIVE)
    world.homeless.add(A.id)
    reply = world.claim(A, is_held=True)
    assert isinstance(reply, SpawnReply)
    assert reply.row.host is None
    leader = world.members[world.leader(A.id)]
    assert [(row.id, why) for row, why in leader.waiting()] == [(A.id, "no labels")]
    found = world.claim(a_row("/a", claim="other"))
    assert isinstance(found, SpawnReply)
    assert not found.is_new
    token = world.ask(A.id, "where", A.id)
    world.homeless.clear()
    world.run_until_quiet()
    assert isinstance(world.answers[token], Located)
    assert leader.waiting() == []


def test_an_actor_that_waits_for_a_host_can_be_ended() -> None:
    world = World(FIVE)
    world.homeless.add(A.id)
    world.claim(A)
    assert world.where(A.id, or_end=True) == Gone("stopped")
    assert world.holders_of(A.id) == []


def test_locate_or_end_does_not_end_a_running_actor() -> None:
    world = World(FIVE)
    world.claim(A)
    assert isinstance(world.where(A.id, or_end=True), Located)


def test_a_spawn_that_cannot_run_is_refused() -> None:
    world = World(FIVE)
    world.unplaceable.add(A.id)
    assert world.claim(A) == Unplaced("nobody")
    assert world.where(A.id) == Gone(None)
    world.unplaceable.clear()
    world.refused.add(A.id)
    assert world.claim(A) == Unplaced("not here")
    assert world.holders_of(A.id) == []


def test_an_actor_refused_by_its_new_host_is_placed_again() -> None:
    world = World(FIVE)
    world.claim(A)
    host = str(world.host_of(A.id))
    world.refused.add(A.id)
    world.lose(host)
    assert world.host_of(A.id) is None
    world.refused.clear()
    world.run_until_quiet()
    assert world.host_of(A.id) is not None


def test_supervisors_come_before_their_children() -> None:
    world = World(FIVE)
    paths = ["/s", "/s/t", "/s/t/x", "/s/t/y"]
    for path in paths:
        world.claim(a_row(path))
    hosts = {str(world.host_of(a_row(path).id)) for path in paths}
    world.begun.clear()
    world.lose(*sorted(hosts)[:2])
    begun = [row_id[1] for _, row_id in world.begun]
    assert begun == sorted(begun, key=lambda path: path.count("/"))
    assert all(world.host_of(a_row(path).id) is not None for path in paths)


def test_a_child_waits_for_its_supervisor_unless_that_has_ended() -> None:
    world = World(("a",))
    world.claim(a_row("/s"))
    world.claim(a_row("/s/x"))
    world.install(view(2, "b"))
    assert world.host_of(("t:A", "/s")) is None, "the only replica is lost with its node"
    world = World(FIVE)
    world.claim(a_row("/s", TEMPORARY))
    world.claim(a_row("/s/x"))
    world.lose(*{str(world.host_of(("t:A", "/s"))), str(world.host_of(("t:A", "/s/x")))})
    assert world.host_of(("t:A", "/s")) is None
    assert world.host_of(("t:A", "/s/x")) is not None


def test_a_child_waits_as_long_as_its_supervisor_fits_nowhere() -> None:
    world = World(FIVE)
    world.claim(a_row("/s"))
    world.claim(a_row("/s/x"))
    world.homeless.add(("t:A", "/s"))
    world.lose(*{str(world.host_of(("t:A", "/s"))), str(world.host_of(("t:A", "/s/x")))})
    leader = world.members[world.leader(("t:A", "/s"))]
    lost = {row.id[1]: why for row, why in leader.waiting()}
    assert lost["/s"] == "no labels"
    assert world.where(("t:A", "/s"), or_end=True) == Gone("stopped")
    assert world.host_of(("t:A", "/s/x")) is not None


def test_children_without_a_name_go_with_the_activation_of_their_parent() -> None:
    for seed in range(8):
        world = World(FIVE, random.Random(seed))
        world.claim(a_row("/s"))
        world.claim(a_row("/s/x", is_named=False))
        world.claim(a_row("/s/x/y"))
        world.claim(a_row("/s/z"))
        parent = str(world.host_of(("t:A", "/s")))
        child = str(world.host_of(("t:A", "/s/x")))
        below = str(world.host_of(("t:A", "/s/x/y")))
        world.lose(parent)
        assert world.host_of(("t:A", "/s")) is not None
        assert ("t:A", "/s/z") in world.children[("t:A", "/s")]
        if child != parent:
            assert world.stopped == [("t:A", "/s/x")]
        else:
            assert world.where(("t:A", "/s/x")) == Gone(None)
            if below != parent:
                assert world.stopped == [("t:A", "/s/x/y")]
            else:
                assert world.where(("t:A", "/s/x/y")) == Gone(None)


def test_children_stay_in_the_order_in_which_they_were_made() -> None:
    replica = Replica()
    for row in (a_row("/s"), a_row("/s/x"), a_row("/s/y"), replace(a_row("/s/x"), version=(1, 1))):
        replica.put(row)
    assert list(replica.children["t:A", "/s"]) == [("t:A", "/s/x"), ("t:A", "/s/y")]
    before = replica.digest
    replica.put(a_row("/s/z"))
    replica.put(replace(a_row("/s/z"), version=(1, 2), parent=("t:B", (SPAWNED, "/s"))))
    assert list(replica.children["t:B", "/s"]) == [("t:A", "/s/z")]
    replica.drop(("t:A", "/s/z"))
    assert replica.digest == before


def test_an_actor_that_belongs_to_its_node_ends_with_it() -> None:
    world = World(FIVE)
    local = RegistryRow(("t:A", "/l"), b"", PERMANENT, None, True, True, "c", ("b", 1), (0, 0))
    reply = world.claim(local)
    assert isinstance(reply, SpawnReply)
    assert reply.row.host == ("b", 1)
    world.lose("b")
    assert world.where(local.id) == Gone(None)


def test_a_non_leader_says_so_and_early_requests_wait() -> None:
    core = Leader("a")
    assert core.where(1, A.id, 0.0) == [ReplyEffect(1, Moved())]
    assert core.flush() == []
    assert core.tick(0.0) == []
    world = World(("a", "b"))
    other = "a" if world.leader(A.id) == "b" else "b"
    assert world.members[other].where(1, A.id, 0.0) == [ReplyEffect(1, Moved())]
    tokens = [world.ask(A.id, "where", A.id), world.ask(A.id, "ended", A.id, ("a", 1), "x")]
    tokens += [world.ask(A.id, "released", A.id, ("a", 1)), world.ask(A.id, "claim", A)]
    assert not any(token in world.answers for token in tokens), "the other member was not heard yet"
    world.install(view(2, "a", "b"))
    world.run_until_quiet()
    assert all(token in world.answers for token in tokens)


def test_an_incarnation_that_is_over_answers_nobody_and_forgets() -> None:
    world = World(FIVE)
    world.homeless.add(A.id)
    world.claim(A)
    leader = world.members[world.leader(A.id)]
    waiting = world.ask(A.id, "where", A.id)
    assert leader.clear() == [ReplyEffect(waiting, Moved())]
    assert leader.replicas.view is None
    leader.install(view(3, *FIVE), 0.0)
    other = leader.install(View("m", 1, view(1, *FIVE).members), 0.0)
    assert other
    assert leader.replicas.partitions == {}


def test_an_abandoned_request_is_not_answered() -> None:
    world = World(FIVE)
    world.homeless.add(A.id)
    world.claim(A)
    token = world.ask(A.id, "where", A.id)
    world.members[world.leader(A.id)].give_up(token, A.id)
    world.homeless.clear()
    world.run_until_quiet()
    assert token not in world.answers


def test_an_abandoned_lookup_leaves_the_queue_of_a_review_and_a_change_stays() -> None:
    after_join = World(FIVE)
    rows = [a_row(f"/{n}") for n in range(40)]
    row = next(row for row in rows if after_join.leader(row.id) == "e")
    world = World(FIVE[:4])
    world.claim(row)
    host = world.host_of(row.id)
    assert host is not None

    # The new leader cannot review the partition until its rows have arrived.
    world.install(view(2, *FIVE))
    abandoned = [world.ask(row.id, "where", row.id) for _ in range(3)]
    awaited = world.ask(row.id, "where", row.id)
    del world.running[host][row.id]
    ended = world.ask(row.id, "ended", row.id, (host, 1), "stopped")
    world.install(view(3, *FIVE))
    assert not world.answers.keys() & {*abandoned, awaited, ended}

    for token in (*abandoned, ended):
        world.members["e"].give_up(token, row.id)
    world.run_until_quiet()
    assert not world.answers.keys() & set(abandoned)
    assert awaited in world.answers
    assert world.holders_of(row.id) == []


def test_stale_replies_to_orders_are_ignored() -> None:
    world = World(FIVE)
    world.claim(A)
    leader = world.members[world.leader(A.id)]
    host: Identity = (str(world.host_of(A.id)), 1)
    assert leader.placed(A.id, host, "", 0.0) == []
    assert leader.unplaceable(("t:A", "/none"), "", 0.0) == []
    assert leader.begun(host, {A.id: None}, 0.0) == []
    leader.unanswered(host)
    assert leader.next_deadline() < float("inf")


def test_rows_travel_as_plain_values() -> None:
    for row in (
        A,
        a_row("/a/b", is_named=False),
        RegistryRow(A.id, b"", TRANSIENT, None, True, True, "", ("n", 2), (1, 2), "x"),
        RegistryRow(A.id, b"", TRANSIENT, None, True, False, "", ("n", 2), (1, 2), notes=NOTES),
    ):
        assert row_from_wire(row.to_wire()) == row


def test_waiting_and_moving_rows_are_reviewed_with_each_view() -> None:
    world = World(FIVE)
    world.homeless.add(A.id)
    world.claim(A)
    world.homeless.clear()
    world.install(view(2, *FIVE))
    world.run_until_quiet()
    host = str(world.host_of(A.id))
    world.homeless.add(A.id)
    del world.running[host][A.id]
    world.ask(A.id, "released", A.id, (host, 1))
    world.homeless.clear()
    world.install(view(3, *FIVE))
    assert world.view.number == 3
    world.run_until_quiet()
    assert world.host_of(A.id) is not None


def test_a_lone_survivor_removes_unnamed_children() -> None:
    taken = 0
    for seed in range(60):
        world = World(("a", "b"), random.Random(seed))
        for row in (a_row("/s"), a_row("/s/x", is_named=False), a_row("/s/x/y", is_named=False)):
            world.claim(row)
        if {world.host_of(("t:A", path)) for path in ("/s", "/s/x", "/s/x/y")} == {"b"}:
            taken += 1
            world.lose("b")
            assert world.host_of(("t:A", "/s")) == "a"
            assert world.members["a"].replicas.row(("t:A", "/s/x")) is None
    assert taken


def test_a_host_gets_one_batch_at_a_time() -> None:
    core = Leader("a")
    core.install(view(1, "a"), 0.0)
    host: Identity = ("a", 1)
    for n in range(BATCH + 5):
        core.claim(n, a_row(f"/{n}"), 0.0)
        core.placed(("t:A", f"/{n}"), host, "", 0.0)
    [first] = core.flush()
    assert isinstance(first, Begin)
    assert len(first.rows) == BATCH
    assert core.flush() == []
    core.begun(host, dict.fromkeys(row.id for row in first.rows), 0.0)
    [second] = core.flush()
    assert isinstance(second, Begin)
    assert len(second.rows) == 5
    core.where(9999, second.rows[0].id, 0.0)
    core.ended(9998, second.rows[0].id, host, "stopped", 0.0)
    core.unanswered(host)
    [again] = core.flush()
    assert isinstance(again, Begin)
    assert len(again.rows) == 4
    core.unanswered(host)
    for row in again.rows:
        core.ended(1, row.id, host, "stopped", 0.0)
    assert core.flush() == [], "what has ended is not started"


def test_a_replica_whose_copy_is_not_complete_takes_no_rows() -> None:
    replicas = Replicas("b")
    replicas.install(view(1, "a", "b"), 0.0)
    row = next(row for row in (a_row(f"/{n}") for n in range(99)) if replicas.holders(row.partition)[0] == "a")
    assert replicas.receive(Put(1, 1, (row,)), "a", 0.0) == []
    assert replicas.row(row.id) is None


def test_a_recent_ack_postpones_the_resend() -> None:
    replicas = Replicas("a")
    replicas.install(view(1, "a", "b"), 0.0)
    assert [effect for effect in replicas.tick(REPEAT) if isinstance(effect, SendToMember)], "nothing was heard of it"
    replicas.receive(PutAck(1, ()), "b", 1.5 * REPEAT)
    assert replicas.tick(2 * REPEAT) == []
    assert replicas.tick(3 * REPEAT) != []


def test_an_actor_that_ended_while_due_is_not_placed() -> None:
    world = World(("a",))
    world.homeless.add(A.id)
    world.claim(A)
    core = world.members["a"]
    core.where(1, A.id, 0.0, or_end=True)
    assert core.tick(1e9) == []


def test_keys_that_name_no_spawned_actor() -> None:
    assert [is_spawned(key) for key in ("k", ("a", "b"), (SPAWNED, 1), (SPAWNED, "/a"))] == [False, False, False, True]


def test_an_ended_actor_is_not_removed_twice() -> None:
    world = World(FIVE)
    for row in (a_row("/s"), a_row("/s/x", is_named=False)):
        world.claim(row)
    leader = world.members[world.leader(A.id)]
    host = str(world.host_of(("t:A", "/s/x")))
    del world.running[host][("t:A", "/s/x")]
    world.ask(("t:A", "/s/x"), "ended", ("t:A", "/s/x"), (host, 1), "stopped")
    parent = str(world.host_of(("t:A", "/s")))
    world.lose(parent)
    assert world.where(("t:A", "/s/x")) == Gone(None)
    assert world.stopped == []
    assert leader is not None


NOTES = Notes(("x",), (("t:A", ("k", 1), None), ("t:A", (SPAWNED, "/b"), "b")))


def test_an_actors_notes_are_stored_in_its_row() -> None:
    world = World(FIVE)
    world.claim(A)
    host: Identity = (str(world.host_of(A.id)), 1)
    begun = len(world.begun)
    token = world.ask(A.id, "noted", A.id, host, NOTES)
    found = world.ask(A.id, "where", A.id), world.ask(A.id, "claim", A)
    assert isinstance(world.answers[found[0]], Located), "it runs, whatever is written"
    assert isinstance(world.answers[found[1]], SpawnReply)
    assert token not in world.answers, "not before all replicas have it"
    world.run_until_quiet()
    assert world.answers[token] == Noted()
    assert len(world.begun) == begun
    world.lose(host[0])
    there = str(world.host_of(A.id))
    assert world.running[there][A.id].notes == NOTES
    stale = world.ask(A.id, "noted", A.id, host, Notes())
    assert world.answers[stale] == Gone(None), "it runs elsewhere by now"
    assert world.leader(A.id) in world.holders_of(A.id)


def test_changes_to_the_watches_are_added_to_those_of_the_row() -> None:
    world = World(FIVE)
    world.claim(A)
    host: Identity = (str(world.host_of(A.id)), 1)
    world.ask(A.id, "noted", A.id, host, Notes((), (("t:B", 1, None),)))
    token = world.ask(A.id, "amended", A.id, host, ("gone",), (WatchChange("t:B", 2, None, has_begun=True),))
    leader = world.members[world.leader(A.id)]
    row = leader.replicas.row(A.id)
    assert row is not None
    assert row.notes.to_wire() == [["gone"], [["t:B", 1, None], ["t:B", 2, None]]]
    assert token not in world.answers, "not before all replicas have it"
    unknown = ("t:A", "/unknown")
    assert world.answers[world.ask(unknown, "amended", unknown, host, (), ())] == Gone(None)


def test_a_notes_request_is_answered_during_placement_and_removal() -> None:
    world = World(FIVE)
    world.claim(A)
    world.refused.add(A.id)
    world.lose(str(world.host_of(A.id)))
    leader = world.members[world.leader(A.id)]
    row = leader.replicas.row(A.id)
    assert row is not None
    assert row.host is not None
    token = world.ask(A.id, "noted", A.id, row.host, NOTES)
    world.refused.clear()
    world.run_until_quiet()
    assert world.answers[token] == Noted()
    assert world.host_of(A.id) is not None
    host = str(world.host_of(A.id))
    waiting = world.ask(A.id, "noted", A.id, (host, 1), Notes())
    world.end(A.id)
    assert world.answers[waiting] == Gone("stopped")


def test_a_new_leader_completes_partly_replicated_notes() -> None:
    world = World(FIVE)
    world.claim(A)
    host: Identity = (str(world.host_of(A.id)), 1)
    token = world.ask(A.id, "noted", A.id, host, NOTES)
    unasked = world.ask(("t:A", "/unknown"), "noted", ("t:A", "/unknown"), host, NOTES)
    other = next(node for node in FIVE if node not in (host[0], *world.holders_of(A.id)))
    world.install(view(2, *(node for node in FIVE if node != other)))
    world.run_until_quiet()
    assert isinstance(world.answers[token], Moved)
    assert isinstance(world.answers[unasked], Gone | Moved)
    assert world.host_of(A.id) == host[0]
    again = world.ask(A.id, "noted", A.id, host, NOTES)
    world.run_until_quiet()
    assert world.answers[again] == Noted()


def test_a_child_does_not_wait_for_what_its_supervisor_notes() -> None:
    world = World(FIVE)
    world.claim(A)
    host: Identity = (str(world.host_of(A.id)), 1)
    child = a_row(f"{A.id[1]}/c")
    world.claim(child)
    at = str(world.host_of(child.id))
    world.ask(A.id, "noted", A.id, host, NOTES)
    released = world.ask(child.id, "released", child.id, (at, 1))
    del world.running[at][child.id]
    world.run_until_quiet()
    assert isinstance(world.answers[released], Located)


def test_a_host_that_begins_to_leave_makes_no_spawn_fail() -> None:
    world = World(FIVE)
    world.claim(a_row("/other"))
    world.homeless.add(A.id)
    token = world.ask(A.id, "claim", A)
    world.run_until_quiet(3)
    leader = world.members[world.leader(A.id)]
    other: Identity = ("b", 1)
    again = world.ask(A.id, "claim", A)
    world.homeless.clear()
    world.do(world.leader(A.id), leader.placed(A.id, other, "", world.now))
    world.do(world.leader(A.id), leader.begun(other, {A.id: LEAVES}, world.now))
    world.run_until_quiet()
    assert isinstance(world.answers[token], SpawnReply)
    assert isinstance(world.answers[again], SpawnReply)
    assert world.host_of(A.id) is not None


def test_a_waiting_row_names_the_node_that_it_waits_for() -> None:
    world = World(FIVE)
    leader, *others = world.members["a"].replicas.holders(A.partition)
    core = Leader(leader)
    assert core.awaited(A.id)[0] == ()
    core.install(world.view, 0.0)
    core.claim(1, A, 0.0)
    assert core.awaited(A.id) == (tuple(node for node in FIVE if node != leader), "holds a replica of its registry row")
    world.ask(A.id, "claim", A)
    seen: list[tuple[tuple[str, ...], str]] = []
    for _ in range(10):
        world.deliver()
        seen.append(world.members[leader].awaited(A.id))
    assert (tuple(sorted(others)), "holds a replica of its registry row") in seen
    assert seen[-1] == ((), "holds a replica of its registry row")
    host = world.host_of(A.id)
    assert host is not None
    world.install(view(3, *FIVE))  # it may have missed one, and asks the host again
    for _ in range(10):
        for node in sorted(world.members):
            world.do(node, [effect for effect in world.members[node].flush() if not isinstance(effect, Begin)])
        world.deliver()
    assert world.members[leader].awaited(A.id) == ((host,), "is to start it")


def test_a_fetching_leader_names_the_nodes_that_it_waits_for() -> None:
    world = World(FIVE[:4])
    rows = [a_row(f"/{n}") for n in range(40)]
    for row in rows:
        world.claim(row)
    world.install(view(2, *FIVE))
    led = [row.id for row in rows if world.leader(row.id) == "e"]
    assert led
    seen: set[tuple[str, ...]] = set()
    for _ in range(10):
        world.deliver()
        world.wires = [wire for wire in world.wires if not isinstance(wire[2], FetchRows)]
        seen |= {world.members["e"].awaited(row_id)[0] for row_id in led}
    assert any(len(nodes) == 1 for nodes in seen)


def test_a_supervisor_gives_a_child_without_a_host_its_new_spec() -> None:
    world = World(FIVE)
    world.claim(A)
    world.homeless.add(A.id)
    world.lose(str(world.host_of(A.id)))
    world.claim(replace(A, spec=b"spawned again"))
    world.claim(replace(A, spec=b"declared"), is_held=True)
    world.homeless.clear()
    world.run_until_quiet()
    assert world.running[str(world.host_of(A.id))][A.id].spec == b"declared"


def test_an_inner_supervisor_that_is_stopped_without_a_host_takes_its_children_along() -> None:
    world = World(FIVE)
    inner, below = a_row("/s/t"), a_row("/s/t/x")
    for row in (a_row("/s"), inner, below):
        world.claim(row)
    world.homeless.add(inner.id)
    world.lose(str(world.host_of(inner.id)))
    assert world.where(inner.id, or_end=True) == Gone("stopped")
    assert world.stopped == [below.id] or world.where(below.id) == Gone(None)


def a_lone_leader() -> Leader:
    """Return the only member of a cluster. It is ready for requests about `A`, and its writes commit at once."""
    leader = Leader("a")
    leader.install(view(1, "a"), 0.0)
    leader.where(0, A.id, 0.0)
    return leader


def test_a_start_is_not_ended_by_a_stop_and_is_ordered_again_in_a_new_view() -> None:
    leader = a_lone_leader()
    assert leader.claim(1, A, 0.0, host=("a", 1)) == [], "no host has to be chosen"
    (order,) = leader.flush()
    assert isinstance(order, Begin)
    assert leader.where(2, A.id, 0.0, or_end=True) == [], "only its host can stop it"
    assert leader.still_to_start([A.id], ("a", 1)) == list(order.rows)
    leader.install(view(2, "a"), 0.0)
    assert leader.flush() == [replace(order, is_restart=True)]


def test_a_late_failure_to_choose_a_host_does_not_end_an_actor_that_has_one() -> None:
    leader = a_lone_leader()
    leader.claim(1, A, 0.0)
    leader.install(view(2, "a"), 0.0)  # begins a second choice, which finishes first
    leader.placed(A.id, ("a", 1), "", 0.0)
    leader.flush()
    leader.unplaceable(A.id, "nobody", 0.0)
    leader.begun(("a", 1), {A.id: None}, 0.0)
    assert leader.where(2, A.id, 0.0) == [ReplyEffect(2, Located(("a", 1)))]


def test_a_former_leader_ignores_its_late_failure_to_choose_a_host() -> None:
    leader = a_lone_leader()
    leader.claim(1, A, 0.0)
    leader.install(view(2, "a", "b", leaving="a"), 0.0)
    assert leader.unplaceable(A.id, "nobody", 0.0) == []
