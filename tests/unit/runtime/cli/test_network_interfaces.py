"""`ringcast doctor` tests multicast only where the cluster can be."""

from ringcast.runtime.cli.network_interfaces import addresses_in_use


def test_a_cluster_on_the_loopback_is_not_searched_for_elsewhere() -> None:
    assert addresses_in_use(None, [], has_secret=False) == ("127.0.0.1",)
    assert addresses_in_use("127.0.0.1:0", [], has_secret=True) == ("127.0.0.1",)
    assert addresses_in_use(None, ["127.0.0.1:7400"], has_secret=True) == ("127.0.0.1",)


def test_a_cluster_that_may_be_anywhere_is_searched_for_everywhere() -> None:
    assert addresses_in_use(None, [], has_secret=True) == ()
    assert addresses_in_use("0.0.0.0:7400", [], has_secret=True) == ()
