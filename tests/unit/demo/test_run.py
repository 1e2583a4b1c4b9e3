"""Pace of the demo."""

from decimal import Decimal

from zmqcluster.demo.finance import Donation
from zmqcluster.demo.run import REPLIES_MAX, DemoRun, UnansweredDonations
from zmqcluster.durable.once import replies

DONATION = Donation("DON-1", "D-1", "Gulf", Decimal("1.00"), "AED")


def new_run(donations_count: int, rate: float | None = None) -> DemoRun:
    return DemoRun([], [DONATION] * donations_count, rate, lambda _: None, lambda _: None)


def test_large_file_then_the_rate_grows_with_it() -> None:
    assert (new_run(100).rate, new_run(10_000).rate, new_run(1_000_000).rate) == (1_000, 1_000, 60_000)
    assert new_run(1_000_000, rate=0).rate == 0


def test_a_donor_with_very_many_donations_gets_no_more_than_its_worker_remembers() -> None:
    assert REPLIES_MAX <= replies.REPLIES_MAX
    unfinished = UnansweredDonations()
    first, *others = (Donation(str(number), "D-1", "Gulf", Decimal(1), "AED") for number in range(REPLIES_MAX + 1))
    for donation in (first, *others[:-1]):
        assert unfinished.accepts(donation)
        unfinished.add(donation)
    for donation in others[:-1]:
        unfinished.remove(donation)
    assert not unfinished.accepts(others[-1])  # the reply to the first one would be forgotten
    assert unfinished.accepts(first)  # again, after the loss of its node
    unfinished.remove(first)
    assert unfinished.accepts(others[-1])
