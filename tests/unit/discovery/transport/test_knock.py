"""Knocks are distinguished from messages, and only recent tokens are remembered."""

import pytest

from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.membership import Gossip, MembershipPacket
from ringcast.discovery.transport.knock import TOKEN_BYTES, Knocks, knock, knocker, token_in

TOKEN = bytes(range(TOKEN_BYTES))


def test_a_knock_is_recognized_by_its_token() -> None:
    assert token_in(knock(TOKEN)) == TOKEN
    assert knocker(TOKEN) == (TOKEN.hex(), 0)


@pytest.mark.parametrize("data", [b"", TOKEN, knock(TOKEN)[:-1], knock(TOKEN) + b"\0", b"\x00" + knock(TOKEN)])
def test_other_bytes_are_not_knocks(data: bytes) -> None:
    assert token_in(data) is None


def test_no_message_is_taken_for_a_knock_nor_a_knock_for_a_message() -> None:
    codec = MembershipCodec("shop")
    message = codec.encode(MembershipPacket(MemberClaim("one", "127.0.0.1:1", 1), Gossip()))
    assert token_in(message) is None
    assert not isinstance(codec.decode(knock(TOKEN)), MembershipPacket)


def test_only_the_latest_tokens_are_remembered() -> None:
    knocks = Knocks()
    tokens = [number.to_bytes(TOKEN_BYTES, "big") for number in range(100)]
    for token in tokens:
        knocks.hear(token)
    assert [token in knocks for token in tokens] == [False] * 36 + [True] * 64
