"""A corrupted credential is rejected without revealing its key."""

from __future__ import annotations

import pytest

from ringcast.errors import ConfigError
from ringcast.security.credential import Credential, issue
from ringcast.security.secret import Secret, new_key

CREDENTIAL = issue(Secret((new_key(1),)), "shop", "node", "till", now=1_795_344_000, ttl=60)
PRIVATE = CREDENTIAL.leaf.key.decode().splitlines()[1]


@pytest.mark.parametrize("spoiled", ["{0}\n\n", "{0:.60}", "{0} #", "key: {0}"])
def test_a_spoiled_key_is_not_repeated(spoiled: str) -> None:
    with pytest.raises(ConfigError, match="is not a credential") as refused:
        Credential.parse(CREDENTIAL.render().replace(PRIVATE, spoiled.format(PRIVATE)).encode(), "it")
    error: BaseException | None = refused.value
    while error is not None:
        assert PRIVATE[:20] not in f"{error!r} {error}"
        error = error.__cause__ or error.__context__


def test_its_keys_are_not_shown() -> None:
    shown = f"{CREDENTIAL!r} {CREDENTIAL.leaf!r}"
    assert "till" in shown
    assert PRIVATE not in shown
    assert repr(CREDENTIAL.gossip_keys[0][1])[2:-1] not in shown
