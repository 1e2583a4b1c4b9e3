"""Connections to the voters of strongly consistent names, and the lease that they renew."""

from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits, VoterLeases


def test_answered_renewal_is_reported_to_the_driver_before_its_loop_can_block() -> None:
    links = VoterLeases("a", "leaders", ("a", "b", "c"), LeaseLimits.of(2_000))
    links.set_up("b", True)
    links.renew(1_000)
    links.is_changed = False
    links.on_renewed("b", 1_000)
    assert links.is_changed and links.renewed_ms("b") == 1_000
