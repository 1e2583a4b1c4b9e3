"""When the replicas of a cluster supervisor in a large cluster publish their digests, and compare their tables."""

import pytest

from zmqcluster.cluster.supervisor.protocol.child_updates import DigestExchange
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule

COUNT = 30


class Replicas:
    """Each has a set of records as its table. All hear each digest, and an answer arrives within the interval."""

    def __init__(self) -> None:
        schedule = DigestSchedule()
        schedule.set_pace(is_cluster_large=True)
        self.exchanges = [DigestExchange(schedule) for _ in range(COUNT)]
        self.tables = [frozenset({1})] * COUNT
        self.interval = 0

    def run(self, intervals: int) -> list[int]:
        """Return how many have published at each interval."""
        counts = []
        for _ in range(intervals):
            self.interval += 1
            digests = list(map(hash, self.tables))
            due = [
                rank for rank in range(COUNT) if self.exchanges[rank].is_due(digests[rank], self.interval, rank, COUNT)
            ]
            for sender in due:
                for rank, exchange in enumerate(self.exchanges):
                    if rank != sender and exchange.must_compare(str(sender), digests[sender], hash(self.tables[rank])):
                        self.tables[rank] |= self.tables[sender]
            counts.append(len(due))
        return counts


def test_equal_tables_cost_one_digest_in_two_intervals() -> None:
    replicas = Replicas()
    assert replicas.run(4 * COUNT) == [0, 1] * 2 * COUNT


@pytest.mark.parametrize("knowing", [1, 2, COUNT // 2, COUNT - 1])
@pytest.mark.parametrize("before", range(2, 2 * COUNT, 7))
def test_record_that_only_some_have_reaches_all_within_five_intervals(knowing: int, before: int) -> None:
    replicas = Replicas()
    replicas.run(before)
    replicas.tables[:knowing] = [frozenset({1, 2})] * knowing

    replicas.run(5)

    assert set(replicas.tables) == {frozenset({1, 2})}
    replicas.run(2)
    assert max(replicas.run(COUNT)) == 1


def test_records_of_which_each_replica_has_another_spread_as_fast() -> None:
    """After a failover each has taken some children over, and sends their records only when they run."""
    replicas = Replicas()
    replicas.run(3)
    replicas.tables = [frozenset({rank}) for rank in range(COUNT)]

    replicas.run(5)

    assert set(map(len, replicas.tables)) == {COUNT}


def test_table_that_has_just_changed_is_not_compared() -> None:
    replicas = Replicas()
    replicas.run(3)
    exchange, before = replicas.exchanges[0], hash(replicas.tables[0])

    assert not exchange.must_compare("1", before, 7)
    exchange.is_due(7, replicas.interval + 1, 0, COUNT)
    assert not exchange.must_compare("2", before, 7)
    exchange.is_due(7, replicas.interval + 2, 0, COUNT)
    assert exchange.must_compare("3", before, 7)
