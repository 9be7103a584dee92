"""The driver's duties to agreement, with real processes: death proofs, keys, leases and records."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import random
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import structlog

from ringcast.discovery.driver import Driver
from ringcast.discovery.member import MemberLeft, MemberLost, MemberSuspected, View
from ringcast.discovery.profile import LOCAL
from ringcast.discovery.sources.source import Announcement, Seeds
from ringcast.discovery.storage.archive import Archive
from ringcast.discovery.storage.disk import Folder
from ringcast.discovery.storage.record import decode_record
from ringcast.discovery.transport.link import MembershipLink
from ringcast.errors import ConfigError
from ringcast.runtime.simulation.disk import VirtualDisk
from tests.integration.memberships import Recorder, child, free_addresses, started, trust_of
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.slow


def driver_of(recorder: Recorder) -> Driver:
    driver = recorder.membership._driver
    assert driver is not None
    return driver


def dialled(one: Recorder, address: str, name: str) -> MembershipLink | None:
    """Return the link with which `one` watches that address for a death, if the node there has answered."""
    link = driver_of(one)._links.watching(address)
    return link if link is not None and link.speaker is not None and link.speaker[0] == name else None


def is_watched(one: Recorder, other: Recorder) -> bool:
    return dialled(one, other.membership.address, other.membership.me.id) is not None


def recorded(folder: Path) -> list[View]:
    """Return the views that the voters with folders in this one have written down."""
    records = (decode_record((each / "votes").read_bytes()) for each in sorted(folder.iterdir()))
    return [record.view for record in records if record.view is not None]


# ---- evidence of death ------------------------------------------------------------------------------


async def test_each_voter_keeps_a_connection_of_its_own_to_each_member() -> None:
    addresses = free_addresses(3)
    nodes = [Recorder(name, [Seeds(addresses)], listen=at) for name, at in zip("abc", addresses, strict=True)]
    async with started(*nodes):
        for node in nodes:
            await node.until_members("abc")
        for node in nodes:
            for other in nodes:
                if other is not node:
                    await eventually(partial(is_watched, node, other))


class Later(Seeds):
    """A source that reports its addresses only after the node has joined, and stops slowly."""

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        for address in self._addresses:
            asyncio.get_running_loop().call_later(0.05, found, address)

    async def stop(self) -> None:
        await asyncio.sleep(LOCAL.lease)  # long enough for a leftover timer to fire


async def test_a_node_that_finds_addresses_late_leaves_cleanly() -> None:
    one = Recorder("one", [Later(free_addresses(20))])
    async with started(one):
        await eventually(lambda: one.membership.stats().get("dials_refused", 0) >= 20)
        await one.leave()
    await asyncio.sleep(0)  # delivers the membership thread's last events
    assert one.failures == []


async def test_of_two_the_survivor_goes_on_alone_at_once_when_the_other_is_killed() -> None:
    one = Recorder("one")
    async with started(one), child("--name", "two", "--seed", one.membership.address) as two:
        await one.until_members(["one", "two"])
        await eventually(lambda: dialled(one, two.address, "two") is not None)
        until = one.gate.until
        began = time.monotonic()
        await two.kill()
        await one.until_members(["one"])
        assert time.monotonic() - began < 1.5
        assert one.member_events(MemberLost) == ["two"]
        await one.until_open()
        assert one.gate.until >= until - LOCAL.lease
        await eventually(lambda: one.gate.is_open)
        assert one.fences == []


async def test_without_trust_in_refusals_the_survivor_of_two_stops_and_keeps_its_view() -> None:
    one = Recorder("one", trusts_refusal=False)
    async with started(one), child("--name", "two", "--seed", one.membership.address) as two:
        await one.until_members(["one", "two"])
        await eventually(lambda: dialled(one, two.address, "two") is not None)
        await eventually(lambda: one.gate.is_open)
        number = one.membership.view.number
        await two.kill()
        await eventually(lambda: not one.gate.is_open, seconds=LOCAL.lease * 5)
        await one.until(lambda: any(isinstance(event, MemberSuspected) for event in one.events))
        assert one.membership.view.number == number
        assert one.member_events(MemberLost) == []


async def test_a_closed_connection_triggers_a_probe_and_a_live_member_stays() -> None:
    one = Recorder("one")
    async with started(one):
        two = Recorder("two", [Seeds([one.membership.address])])
        async with started(two):
            await one.until_members(["one", "two"])
            await eventually(lambda: dialled(one, two.membership.address, "two") is not None)
            first = dialled(one, two.membership.address, "two")
            assert first is not None
            links = driver_of(two)._links

            def cut() -> None:
                for link in tuple(links._links):
                    link.cut()

            two.membership._call(cut)
            await eventually(lambda: dialled(one, two.membership.address, "two") not in (None, first))
            # The member that briefly looked dead keeps renewing the lease.
            until = one.gate.until
            await eventually(lambda: one.gate.until > until)
            assert one.member_events(MemberLost) == two.member_events(MemberLost) == []
            assert one.membership.stats()["proven_dead"] == 0


async def test_another_key_under_the_id_of_a_live_member_is_refused_and_logged_once() -> None:
    one = Recorder("one")
    async with started(one):
        two = Recorder("two", [Seeds([one.membership.address])])
        async with started(two):
            await one.until_members(["one", "two"])
            await eventually(lambda: dialled(one, two.membership.address, "two") is not None)
            before = one.membership.view
            with structlog.testing.capture_logs() as logs:
                second = Recorder("two", [Seeds([one.membership.address])])
                starting = asyncio.create_task(second.membership.start())
                await eventually(lambda: one.membership.stats()["keys_refused"] > 1)
            assert one.membership.view == before
            starting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await starting
            told = [entry for entry in logs if "second process with its id" in entry["event"]]
            assert [entry["node"] for entry in told] == ["one"]
            assert one.membership.view == before


# ---- leases ---------------------------------------------------------------------------------------------


async def test_the_gate_is_open_while_it_is_a_member_and_shut_when_it_stops() -> None:
    one = Recorder("one")
    async with started(one):
        await eventually(lambda: one.gate.is_open)
        await one.until_open()
        await one.until(lambda: bool(one.leases))
        until = one.gate.until
        await eventually(lambda: one.gate.until > until)  # it is renewed
        assert one.gate.until - until < LOCAL.lease
    assert not one.gate.is_open


async def test_a_membership_that_fails_shuts_the_gate() -> None:
    one = Recorder("one")
    async with started(one):
        await eventually(lambda: one.gate.is_open)
        one.membership.give_up("for the test")
        await one.until(lambda: bool(one.failures))
        assert not one.gate.is_open


async def test_a_failed_callback_ends_the_membership_and_a_librarys_stray_future_does_not() -> None:
    def stray() -> None:
        asyncio.get_running_loop().create_future().set_exception(OSError("nobody awaits this"))

    def broken() -> None:
        raise LookupError

    one = Recorder("one")
    async with started(one):
        with structlog.testing.capture_logs() as lines:
            one.membership._call(stray)
            await eventually(lambda: any("failed unobserved" in line["event"] for line in lines))
        await eventually(lambda: one.gate.is_open)
        one.membership._call(broken)
        await one.until(lambda: bool(one.failures))
        assert [type(error) for error in one.failures] == [LookupError]


async def test_a_dissolved_generation_is_left_as_a_new_run_after_a_fence() -> None:
    one = Recorder("one")
    async with started(one):
        await one.until(lambda: bool(one.leases))
        before = one.membership.view
        one.membership.dissolve("an operator says so")
        await one.until(lambda: one.views[-1].lineage != before.lineage)
        [(why, me)] = one.fences
        assert why == "an operator says so"
        assert me.incarnation > before.members[0].incarnation
        assert [member.identity for member in one.views[-1].members] == [me.identity]
        await eventually(lambda: one.gate.is_open)


async def test_a_leaving_node_hands_over_before_it_is_removed() -> None:
    one = Recorder("one")
    async with started(one):
        two = Recorder("two", [Seeds([one.membership.address])])
        async with started(two):
            await one.until_members(["one", "two"])
            await two.until_open()
            await one.until_open()
            share = two.membership.shares["shop:Cart"]
            [first, *_] = [partition for partition in range(1024) if share.open >> partition & 1]
            assert share.enter(first)
            await two.membership.announce_leaving()
            await two.until(lambda: share.draining == 1 << first)
            # All partitions are open here, except those with running turns on the leaving node.
            await one.until(lambda: bin(one.membership.shares["shop:Cart"].open).count("1") == 1023)
            assert share.leave(first)
            two.membership.emptied()
            await one.until_open()
            await two.membership.release()
            assert not two.gate.is_open
            await two.membership.stop()
        await one.until_members(["one"])
        assert one.member_events(MemberLeft) == ["two"]


# ---- records ------------------------------------------------------------------------------------------------


@pytest.mark.alone  # the three seconds include the start of an interpreter
async def test_a_killed_node_is_back_under_its_id_within_three_seconds(tmp_path: Path) -> None:
    one = Recorder("one")
    [listen] = free_addresses(1)
    async with started(one):
        options = ("--seed", one.membership.address, "--listen", listen, "--data-dir", str(tmp_path))
        async with child(*options) as first:
            await one.until(lambda: len(one.views[-1].members) == 2)
            name = Archive(Folder(tmp_path)).node_id
            before = one.views[-1].member(name)
            assert before is not None
            assert before.has_record
            await eventually(lambda: dialled(one, first.address, name) is not None)
            await first.kill()
        began = time.monotonic()

        def is_back() -> bool:
            member = one.views[-1].member(name)
            return member is not None and member.incarnation > before.incarnation

        async with child(*options) as second:
            await one.until(is_back)
            assert time.monotonic() - began < 3.0
            assert second.address == listen


async def test_a_second_process_with_the_same_folder_is_refused(tmp_path: Path) -> None:
    async with child("--data-dir", str(tmp_path)) as first:
        assert first.address
        async with child("--data-dir", str(tmp_path)) as second:
            assert second.said.startswith("REFUSED")
            assert str(tmp_path) in second.said
            assert "in use by another process" in second.said
        threads = set(threading.enumerate())
        archive = Archive(Folder(tmp_path))
        with pytest.raises(ConfigError, match="in use by another process"):
            await Recorder("x", trust=trust_of(archive.node_id), archive=archive).membership.start()
        assert set(threading.enumerate()) <= threads
        await first.kill()
    # The lock has ended with its process.
    again = Recorder("x", trust=trust_of(archive.node_id), archive=archive)
    async with started(again):
        assert [member.id for member in again.membership.view.members] == [archive.node_id]


async def test_two_killed_nodes_with_records_resume_their_generation(tmp_path: Path) -> None:
    addresses = free_addresses(2)
    generations: list[str] = []
    for _ in range(2):
        async with contextlib.AsyncExitStack() as stack:
            starting = [
                stack.enter_async_context(
                    child("--listen", own, "--seed", other, "--data-dir", str(tmp_path / own.split(":")[1]))
                )
                for own, other in (addresses, addresses[::-1])
            ]
            pair = await asyncio.gather(*starting)
            assert sorted(one.address for one in pair) == sorted(addresses)
            await eventually(lambda: [len(view.members) for view in recorded(tmp_path)] == [2, 2])
            generations += {view.lineage for view in recorded(tmp_path)}
            await asyncio.gather(*(one.kill() for one in pair))
    assert len(generations) == 2
    assert len(set(generations)) == 1


# ---- disks that fail --------------------------------------------------------------------------------


class FullDisk(VirtualDisk):
    """A disk on which there is no room as long as a test wants it."""

    is_full = False

    def write(self, path: str, data: bytes) -> None:
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().write(path, data)


async def test_a_member_that_cannot_write_goes_on_and_lets_others_in_when_it_can() -> None:
    disk = FullDisk(random.Random(1))
    one = Recorder("one", archive=Archive(disk))
    with structlog.testing.capture_logs() as logs:
        async with started(one):
            await eventually(lambda: one.gate.is_open)
            disk.is_full = True
            two = Recorder("two", [Seeds([one.membership.address])])
            starting = asyncio.create_task(two.membership.start())
            try:
                await eventually(lambda: one.membership.stats().get("records_unwritten", 0) >= 3)
                assert one.gate.is_open
                assert one.failures == []
                assert not starting.done()
                disk.is_full = False
                await one.until_members(["one", "two"])
                await starting
            finally:
                await two.membership.stop()
    told = [entry["event"] for entry in logs if "data_dir" in entry]
    assert len(told) == 2
    assert "votes cannot be written" in told[0]
    assert told[1] == "votes can be written again"
