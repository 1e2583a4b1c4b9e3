"""The thread that renews a lease in etcd while the event loop is blocked."""

import threading
from typing import Any

import pytest

from zmqcluster.cluster.strong_registry.etcd_lease import EtcdRenewalThread
from zmqcluster.native.lease_table import ACK_PREFIX_BYTES, LeaseTable
from zmqcluster.network.etcd.transactions import EtcdUnanswered

ACKS = b"a" * ACK_PREFIX_BYTES
WAIT_S = 30.0


class Client:
    """An etcd that gives ``answer`` to each renewal."""

    def __init__(self, answer: bool | Exception) -> None:
        self.answer = answer
        self.renewed: list[int] = []
        self.closed = threading.Event()

    async def renew_lease(self, lease: int) -> bool:
        self.renewed.append(lease)
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    async def close(self) -> None:
        self.closed.set()


@pytest.mark.parametrize(
    ("answer", "renewed_ms"),
    [(True, 5_000), (False, 1_000), (EtcdUnanswered("away"), 1_000)],
    ids=["renewed", "it has ended", "no answer"],
)
def test_a_renewal_counts_from_the_last_heartbeat_before_it(answer: bool | Exception, renewed_ms: int) -> None:
    table, client = LeaseTable(), Client(answer)
    table.renew_while_blocked(60_000)
    table.put("x", 5_000, 1, [(ACKS, 1_000)], True)
    table.note_heartbeat(1, 5_000, 2_000)
    new_client: Any = lambda: client  # noqa: E731
    thread = EtcdRenewalThread(new_client, lambda: 7, table, lambda: ACKS, renew_ms=1)
    assert client.closed.wait(WAIT_S)
    thread.stop()
    assert client.renewed[0] == 7 and table.renewed_ms("x") == [renewed_ms]
