"""Every agreement message round-trips through the codec, and invalid input is rejected."""

from __future__ import annotations

from annotationlib import Format, get_annotations
from collections import ChainMap
from typing import Any, get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import AgreementMessage, Amendment, Ballot, Charter, Denial, Vote
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.fields import array_of, pack_member, unpack_member
from ringcast.discovery.messages.layouts import LAYOUTS
from ringcast.discovery.messages.membership import DialBackSeen, MembershipPacket
from ringcast.discovery.partitions.handoff import Drained, DrainedSeen

numbers = st.integers(0, (1 << 63) - 1)
ids = st.sampled_from(["a", "node-7", "ключ", "x" * 100])
addresses = st.integers(1, 65535).map(lambda port: f"host:{port}")
members = st.builds(
    Member,
    ids,
    addresses,
    st.dictionaries(ids, ids, max_size=2),
    numbers,
    st.frozensets(ids, max_size=2),
    st.booleans(),
    st.booleans(),
    st.sampled_from([b"", b"k" * 32]),
    st.booleans(),
)
views = st.builds(View, ids, numbers, st.lists(members, max_size=2).map(tuple))
ballots = st.builds(Ballot, numbers, ids, numbers)
identities = st.tuples(ids, numbers)
amendments = st.builds(
    Amendment, numbers, st.lists(identities, max_size=2).map(tuple), st.tuples(members), st.just(b"d" * 32)
)
parts: dict[str, st.SearchStrategy[Any]] = {
    "Member": members,
    "bytes": st.binary(min_size=32, max_size=32),
    "str": ids,
    "bool": st.booleans(),
    "int": numbers,
    "tuple[str, ...]": st.lists(addresses, max_size=3).map(tuple),
    "Charter": st.builds(Charter, ids, numbers),
    "Identity": identities,
    "tuple[View, ...]": st.lists(views, max_size=1).map(tuple),
    "tuple[Amendment, ...]": st.lists(amendments, max_size=2).map(tuple),
    "Denial": st.sampled_from(Denial),
    "Ballot": ballots,
    "tuple[Identity, ...]": st.lists(identities, max_size=3).map(tuple),
    "Vote | None": st.none() | st.builds(Vote, ballots, views),
    "View": views,
    "Ballot | None": st.none() | ballots,
}


@pytest.mark.parametrize("kind", [*get_args(AgreementMessage), Drained, DrainedSeen, DialBackSeen])
@settings(max_examples=30)
@given(data=st.data())
def test_messages_round_trip(kind: type[Any], data: st.DataObject) -> None:
    written = ChainMap(*(get_annotations(cls, format=Format.STRING) for cls in kind.__mro__))
    message = kind(*(data.draw(parts[written[name]]) for name in kind.__dataclass_fields__))
    envelope = MembershipPacket(MemberClaim("me", "me:1", 3), message)
    codec = MembershipCodec("test")
    assert codec.decode(codec.encode(envelope)) == envelope
    with pytest.raises(ValueError, match="fields instead of"):
        LAYOUTS[kind].read([*array_of(LAYOUTS[kind].write(message)), 0])


def test_labels_are_a_map() -> None:
    packed = list(pack_member(Member("x", "x:1")))
    packed[2] = []
    with pytest.raises(ValueError, match="labels"):
        unpack_member(packed)


def test_parts_that_do_not_fit_are_refused() -> None:
    packed = list(pack_member(Member("x", "x:1")))
    with pytest.raises(ValueError, match="fingerprint"):
        unpack_member([*packed[:7], b"short", False, ""])
    with pytest.raises(ValueError, match="more than 2"):
        array_of([1, 2, 3], most=2)


@pytest.mark.parametrize("held", ["text", b"\0" * 129], ids=["no bytes", "too many partitions"])
def test_an_invalid_partition_set_is_refused(held: object) -> None:
    generation, number, seq, _ = array_of(LAYOUTS[Drained].write(Drained("l", 1, 2, 1 << 1023)))
    with pytest.raises(ValueError, match="set of partitions"):
        LAYOUTS[Drained].read([generation, number, seq, held])
