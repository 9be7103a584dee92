"""A node refuses unauthorized peers; `tests.faults.hostile.tls` prints the cases."""

from __future__ import annotations

import pytest

from ringcast import NodeConfig
from ringcast.discovery.transport import link
from tests.faults.hostile.tls import LIMIT, WAIT_LIMIT, matrix

pytestmark = pytest.mark.slow

CONFIG = NodeConfig(handshake_timeout=2 * WAIT_LIMIT)
"""Outlasts the peers' timeout, so only a check can refuse them, and a slow handshake is not cut short."""

CASES = {
    "no certificate",
    "another secret",
    "expired",
    "client as server",
    "wrong name",
    "wrong cluster",
    "TLS 1.2",
    "no ALPN",
    "pinned-key mismatch",
}


@pytest.fixture(autouse=True)
def _no_handshake_timeout(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setattr(link, "HANDSHAKE_TIMEOUT", CONFIG.handshake_timeout)


@pytest.mark.smoke
async def test_nine_of_nine_are_refused_on_both_channels_and_reach_no_decoder() -> None:
    figures = await matrix(CONFIG)
    assert figures.is_met, figures
    assert [(attempt.channel, attempt.refused) for attempt in figures.accepted] == [("A", False), ("M", False)]
    for channel in "AM":
        tried = [attempt for attempt in figures.attempts if attempt.channel == channel]
        assert {attempt.name for attempt in tried} == CASES
        assert [attempt for attempt in tried if not attempt.refused or attempt.seconds > LIMIT] == []
    assert figures.decoded == 0
    assert figures.is_untouched


async def test_a_refused_peer_receives_the_reason() -> None:
    said = {attempt.name: attempt.words for attempt in (await matrix(CONFIG)).attempts if attempt.channel == "A"}
    for name, words in {
        "no certificate": "requires a certificate",
        "another secret": "another secret",
        "expired": "expired",
        "client as server": "another secret, or none of this cluster",
        "wrong name": "its certificate is that of node stranger",
        "wrong cluster": "cluster 'another'",
        "TLS 1.2": "does not speak TLS 1.3",
        "no ALPN": "None",
        "pinned-key mismatch": "has the key",
    }.items():
        assert words in said[name]
