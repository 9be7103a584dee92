"""An applicant that competes with many others for the cluster's row is not taken for one on a copy of the store."""

import random
from dataclasses import replace

from ringcast.discovery.agreement.arbiter import Arbiter
from ringcast.discovery.agreement.death_proofs import DeathProofs
from ringcast.discovery.agreement.generation import GenerationState
from ringcast.discovery.agreement.guests import OwnEntry
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.features import ROW
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Charter
from ringcast.discovery.profile import LAN
from ringcast.discovery.storage.cluster_row import ClusterRowContents, guest_of
from tests.members import real

T = 5.0
ME, LAST, *OTHERS = (real(Member(f"n{n}", f"n{n}:1", {}, n, features={ROW: f"process {n}"})) for n in range(12))
VIEW = View("x", 1, (ME,))
EMPTY = ClusterRowContents("x", 1, (ME.address,), False, T, "nonce", 1)


class Reader:
    """A member that reads the row every second."""

    def __init__(self) -> None:
        rng = random.Random(1)
        self.now = 0.0
        self.arbiter = Arbiter(T, LAN, rng, Founding(), self.now)
        self._state = GenerationState(ME, LAN, rng, [VIEW], DeathProofs(LAN, trusts_refusal=True), Charter(), self.now)

    def read(self, *guests: Member) -> None:
        self.now += 1
        self.arbiter.step(self._state, lambda *_: "new", self.now)
        self.arbiter.answered(replace(EMPTY, guests=tuple(map(guest_of, guests))), self.now, is_swapped=False)
        self.arbiter.act_on_row(self._state, self.now)


def believes_refusal(entry: OwnEntry, now: float) -> bool:
    entry.on_refusal(now)
    return entry.is_refusal_final(now)


def test_an_applicant_is_refused_only_after_no_new_guest_has_appeared_for_a_timeout() -> None:
    reader = Reader()
    for guest in OTHERS:
        reader.read(guest)
        assert not reader.arbiter.guests.has_waited_in_vain(LAST, VIEW, reader.now)
    verdicts: list[bool] = []
    for _ in range(5):
        reader.read(OTHERS[-1])
        verdicts.append(reader.arbiter.guests.has_waited_in_vain(LAST, VIEW, reader.now))
    assert verdicts == [False, False, False, False, True]


def test_an_applicant_believes_a_refusal_once_its_entry_has_been_readable_for_a_timeout() -> None:
    entry = OwnEntry(T)
    entry.was_slow()
    entry.saw(replace(EMPTY, generation="earlier", guests=(guest_of(LAST),)), LAST, 0.0)
    entry.saw(EMPTY, LAST, 1.0)
    assert not believes_refusal(entry, 10.0)
    entry.saw(replace(EMPTY, guests=(guest_of(LAST),)), LAST, 20.0)
    entry.saw(EMPTY, LAST, 21.0)
    assert not believes_refusal(entry, 24.0)
    assert believes_refusal(entry, 25.0)


def test_an_applicant_that_can_write_no_entry_believes_a_refusal_in_the_end() -> None:
    on_time, slow = OwnEntry(T), OwnEntry(T)
    slow.was_slow()
    assert [believes_refusal(on_time, now) for now in (0.0, T)] == [False, True]
    assert [believes_refusal(slow, now) for now in (0.0, 11 * T, 12 * T)] == [False, False, True]


def test_a_proof_outlasts_its_entry() -> None:
    reader = Reader()
    reader.read(LAST)
    reader.read()
    assert reader.arbiter.guests.has_proof(LAST, VIEW, reader.now)
    assert not reader.arbiter.guests.has_proof(OTHERS[0], VIEW, reader.now)
    assert not reader.arbiter.guests.has_proof(LAST, replace(VIEW, lineage="y"), reader.now)
