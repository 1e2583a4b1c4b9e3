"""Delivery of broadcasts on one node, also with full mailboxes and without a replica."""

from __future__ import annotations

import pytest

from tests.support.running import arriving, run
from zmqcluster.runtime.broadcasts.delivery import Fanout, deliver_locally
from zmqcluster.runtime.process import forever, self, spawn

KEY = ("zmqcluster.groups:s", "g")


def test_deliver_locally_when_a_mailbox_is_full_then_the_others_get_it() -> None:
    async def main() -> None:
        full = spawn(forever, bound=1, policy="refuse")
        deliver_locally([full, full, self()], Fanout(KEY, "message"))
        assert await arriving() == ["message"]

    run(main)


def test_deliver_locally_skips_one_and_repeats_per_occurrence() -> None:
    async def main() -> None:
        deliver_locally([self(), self()], Fanout(KEY, "no", self()))
        deliver_locally([self(), self()], Fanout(KEY, "twice", spawn(forever)))
        assert await arriving() == ["twice", "twice"]

    run(main)


@pytest.mark.parametrize("name", ["zmqcluster.groups:none", "zmqcluster.pubsub:none", "nonsense"])
def test_fanout_when_no_replica_runs_on_the_node_then_nothing_happens(name: str) -> None:
    async def main() -> None:
        Fanout((name, "g"), "message").on_arrival()
        assert await arriving() == []

    run(main)
