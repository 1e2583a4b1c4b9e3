"""Best practice 5: test partition scenarios. Each seed cuts the production system of ``examples/finance`` in two.

python examples/from_elixir/19_partition_test.py

One of the three nodes is cut off from the others, but not from the store. Both sides process donations, and each builds
on what the other has saved: the receipts of a donor stay consecutive. After the heal there is one worker for each donor
again, and no donation is missing. The test kit runs whole nodes in virtual time, and has a pytest plugin: see
docs/workers/testing.md.
"""

from decimal import Decimal
from uuid import uuid4

from zmqcluster.demo.finance import Donation, Finance, all_totals, process
from zmqcluster.testing import Simulation, checkers

DONORS = [f"donor {number}" for number in range(20)]


async def donate() -> set[int]:
    """Give once for each donor; return the numbers of the receipts."""
    return {await process(Donation(str(uuid4()), donor, "Gulf", Decimal(1000), "AED")) for donor in DONORS}


def survive_partition(seed: int) -> None:
    with Simulation(seed=seed, nodes=3) as cluster:
        for name in cluster.names:
            cluster.start(name, Finance)
        cluster.run_ms(1_000)
        assert cluster.run_on("a", donate) == {1}

        lost = cluster.chance.choice(cluster.names)
        cluster.cut({lost}, set(cluster.names) - {lost})
        cluster.run_ms(cluster.chance.randrange(5_000, 20_000))
        print(f"seed {seed}, {lost} cut off:", {name: cluster.run_on(name, donate) for name in cluster.names})

        cluster.heal()
        cluster.run_ms(10_000)
        assert [cluster.run_on(name, donate) for name in cluster.names] == [{5}, {6}, {7}]
        assert cluster.run_on("a", all_totals) == {"AED": 7 * 20 * 1000}
        assert checkers.one_process_per_id([f"finance.donors/{donor}" for donor in DONORS], cluster.children()) == []


for seed in range(3):
    survive_partition(seed)

# Output:
# seed 0, b cut off: {'a': {2}, 'b': {3}, 'c': {4}}
# seed 1, a cut off: {'a': {2}, 'b': {3}, 'c': {4}}
# seed 2, a cut off: {'a': {2}, 'b': {3}, 'c': {4}}
