"""Four hosts discover each other by multicast; hosts without their secret cannot join."""

import pytest

from tests import servers
from tests.faults.hostile.lan import measured
from tests.namespaces import why_not

pytestmark = pytest.mark.slow


@pytest.mark.alone
def test_hosts_with_one_secret_find_each_other_and_strangers_reach_no_decoder() -> None:
    servers.program("ip")
    reason = why_not()
    if reason is not None:
        pytest.skip(reason)
    found = measured()
    assert found.seconds < 3.0
    assert found.decoded == []
    assert "another secret" in found.refused
    assert "ringcast secret new" in found.unguarded
    assert found.strangers >= 100
