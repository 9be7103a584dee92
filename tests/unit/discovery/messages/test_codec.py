from collections.abc import Callable
from typing import cast

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringcast.discovery.member import KEY_BYTES, Member, View
from ringcast.discovery.messages import layouts
from ringcast.discovery.messages.agreement import Amended, Amendment, Decided, Seeking
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.messages.codec import PROTOCOL, MembershipCodec, Rejected, cluster_tag
from ringcast.discovery.messages.fields import array_of, key_of, pack_member, unpack_member
from ringcast.discovery.messages.membership import (
    Ack,
    Exchange,
    Gossip,
    MembershipPacket,
    Message,
    Ping,
    PingRequest,
    ProbeNack,
    WrongCluster,
)
from ringcast.discovery.partitions.table import PARTITIONS
from ringcast.discovery.swim.gossip import wire_bytes

pack = cast("Callable[[object], bytes]", msgpack.packb)  # pyright: ignore[reportUnknownMemberType]

ids = st.text(min_size=1, max_size=25)
counts = st.integers(0, 2**63 - 1)
addresses = st.from_regex(r"[a-z]{1,9}:[1-5]?[0-9]{0,3}[1-9]", fullmatch=True)
claims = st.builds(MemberClaim, ids, addresses, counts, counts, st.sampled_from(Status), st.just("") | ids)
senders = st.builds(MemberClaim, ids, addresses, counts, counts)
members = st.builds(
    Member,
    ids,
    addresses,
    st.dictionaries(st.text(), st.text()),
    counts,
    st.frozensets(st.text()),
    st.booleans(),
    st.booleans(),
    st.just(b"") | st.binary(min_size=KEY_BYTES, max_size=KEY_BYTES),
    st.booleans(),
)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(Ping, counts, ids),
    st.builds(Ack, counts),
    st.builds(ProbeNack, counts),
    st.builds(PingRequest, counts, ids, counts, addresses),
    st.builds(Gossip),
    st.builds(Exchange, st.booleans()),
    st.builds(Seeking, members, st.text(), st.booleans()),
    st.builds(WrongCluster, st.text(), counts),
)
envelopes = st.builds(MembershipPacket, senders, messages, st.lists(claims).map(tuple))

ME = MemberClaim("me", "h:1", 5)


@given(envelopes)
def test_messages_round_trip(envelope: MembershipPacket) -> None:
    codec = MembershipCodec("shop")
    assert codec.decode(codec.encode(envelope)) == envelope


@given(claims)
def test_the_bound_of_a_claims_bytes_holds(claim: MemberClaim) -> None:
    codec = MembershipCodec("shop")
    with_it, without = (codec.encode(MembershipPacket(ME, Gossip(), known)) for known in ((claim,), ()))
    assert len(with_it) - len(without) <= wire_bytes(claim)


@given(envelopes)
def test_other_clusters_get_nothing_but_a_refusal_across(envelope: MembershipPacket) -> None:
    expected = envelope if isinstance(envelope.message, WrongCluster) else Rejected.FOREIGN
    assert MembershipCodec("bank").decode(MembershipCodec("shop").encode(envelope)) == expected


@given(st.binary(max_size=200))
def test_random_bytes_never_raise(data: bytes) -> None:
    assert isinstance(MembershipCodec("shop").decode(data), Rejected)


@given(envelopes, st.data())
def test_damaged_messages_never_raise(envelope: MembershipPacket, data: st.DataObject) -> None:
    encoded = bytearray(MembershipCodec("shop").encode(envelope))
    for _ in range(data.draw(st.integers(1, 4))):
        encoded[data.draw(st.integers(0, len(encoded) - 1))] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(encoded)))
    MembershipCodec("shop").decode(bytes(encoded))
    assert isinstance(MembershipCodec("shop").decode(bytes(encoded[:cut])[:-1]), Rejected)


SENDER: list[object] = ["me", "h:1", 5, 0]
MEMBER: list[object] = ["a", "h:1", {}, 1, [], False, False, b"", False]


WRONG: list[object] = [
    7,
    [],
    [PROTOCOL, cluster_tag("shop"), 99, SENDER, [], []],
    [PROTOCOL, cluster_tag("shop"), -1, SENDER, [], []],
    [PROTOCOL, cluster_tag("shop"), True, SENDER, [5], []],
    [PROTOCOL, cluster_tag("shop"), 1, SENDER, [2.5], []],
    [PROTOCOL, cluster_tag("shop"), 1, SENDER, [5, 6], []],
    [PROTOCOL, cluster_tag("shop"), 4, SENDER, [1], []],
    [PROTOCOL, cluster_tag("shop"), 4, SENDER, [], {}],
    [PROTOCOL, cluster_tag("shop"), 4, ["", "h:1", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["x" * 101, "h:1", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "nowhere", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "h:99999", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "h:0", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "h\0:1", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "h:1", -5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, [7, "h:1", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 4, SENDER, [], [["a", "h:1", 1, 0, 9, ""]]],
    [PROTOCOL, cluster_tag("shop"), 5, SENDER, [1], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:2], [], *MEMBER[3:]], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:2], {"a": 1}, *MEMBER[3:]], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:4], [1], *MEMBER[5:]], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:7], b"x" * 31, False], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:7], "x" * 32, False], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:2], {"a": "x" * 257}, *MEMBER[3:]], "", True], []],
    [
        PROTOCOL,
        cluster_tag("shop"),
        7,
        SENDER,
        [[*MEMBER[:2], {f"{n}": "" for n in range(65)}, *MEMBER[3:]], "", True],
        [],
    ],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:4], ["x" * 257], *MEMBER[5:]], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [[*MEMBER[:4], [""] * 10_001, *MEMBER[5:]], "", True], []],
    [PROTOCOL, cluster_tag("shop"), 4, ["me", "h" * 300 + ":1", 5, 0], [], []],
    [PROTOCOL, cluster_tag("shop"), 7, SENDER, [MEMBER, "", 1], []],
    [[[[[[[[]]]]]]]],
]


@pytest.mark.parametrize("fields", WRONG)
def test_wrong_fields_are_malformed(fields: object) -> None:
    assert MembershipCodec("shop").decode(pack(fields)) is Rejected.MALFORMED


def test_a_true_message_of_another_protocol_is_foreign() -> None:
    good: list[object] = [PROTOCOL, cluster_tag("shop"), 4, SENDER, [], []]
    assert MembershipCodec("shop").decode(pack(good)) == MembershipPacket(ME, Gossip())
    assert MembershipCodec("shop").decode(pack([PROTOCOL + 1, *good[1:]])) is Rejected.FOREIGN


def test_a_claimed_length_allocates_nothing() -> None:
    # An array that claims 2^32 - 1 entries, a text that claims as many bytes.
    for head in (b"\xdd\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff"):
        assert MembershipCodec("shop").decode(head) is Rejected.MALFORMED


def test_a_refusal_round_trips() -> None:
    codec, envelope = MembershipCodec("shop"), MembershipPacket(ME, WrongCluster("bank", 7))
    assert codec.decode(codec.encode(envelope)) == envelope


def test_the_cache_of_decoded_views_is_bounded() -> None:
    codec = MembershipCodec("shop")
    for number in range(1, 2 * layouts._VIEWS_KEPT):
        envelope = MembershipPacket(ME, Decided("x", (View("x", number, (Member("me", "h:1"),)),)))
        assert codec.decode(codec.encode(envelope)) == envelope
        assert len(layouts._views) <= layouts._VIEWS_KEPT


def test_amendments_round_trip() -> None:
    added = Member("b", "h:2", {"zone": "a"}, 7, frozenset(f"shop.Job{number}" for number in range(200)))
    amended = Amended("x", (Amendment(6, (("a", 5),), (added,), bytes(KEY_BYTES)),))
    codec, envelope = MembershipCodec("shop"), MembershipPacket(ME, amended)
    assert codec.decode(codec.encode(envelope)) == envelope


def test_decoded_views_share_their_records_and_the_records_their_classes() -> None:
    a, b = (Member(name, "h:1", hosts=frozenset({"shop.Cart"})) for name in "ab")
    views = (View("shared", 1, (a,)), View("shared", 2, (a, b)), View("shared", 2, (a, b)), View("shared", 2, (b,)))
    codec = MembershipCodec("shop")
    packet = codec.decode(codec.encode(MembershipPacket(ME, Decided("shared", views))))
    assert isinstance(packet, MembershipPacket)
    assert isinstance(packet.message, Decided)
    assert packet.message.views == views
    first, second, again, _ = packet.message.views
    assert again is second
    assert first.members[0] is second.members[0]
    assert second.members[0].hosts is second.members[1].hosts


def test_fields_of_the_wrong_type_or_size_are_refused() -> None:
    node_id, address, _, *rest = pack_member(Member("me", "h:1"))
    with pytest.raises(ValueError, match="labels are not a map"):
        unpack_member([node_id, address, "zone=a", *rest])
    with pytest.raises(ValueError, match="3 elements, more than 2"):
        array_of([1, 2, 3], most=2)
    with pytest.raises(ValueError, match="fingerprint"):
        key_of(bytes(KEY_BYTES + 1))
    with pytest.raises(ValueError, match="not a set of partitions"):
        layouts._read_bits(bytes(PARTITIONS // 8 + 1))
