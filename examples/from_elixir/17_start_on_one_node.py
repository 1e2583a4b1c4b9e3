"""Best practice 1: start on a single node, add distribution later. Two lines change.

python examples/from_elixir/17_start_on_one_node.py
"""

import zmqcluster as zc


class DonationWorker(zc.GenServer):
    @zc.call
    def process(self, amount: int) -> str:
        return f"zakat ${amount / 40} on {zc.node().name}"


async def main(names: zc.Registry | zc.ClusterRegistry) -> None:
    await zc.Supervisor.start_link([names])
    await DonationWorker.start(name=names.via("DON-001"))
    print(await DonationWorker.at(names.via("DON-001")).process(1000))


if __name__ == "__main__":
    # Today: no network, no cookie, nothing to configure.
    zc.run(main, zc.Registry("donations"))

    # When one machine is not enough: a registry of the cluster, and a node that others find.
    names = zc.ClusterRegistry("donations")
    zc.run(main, names, name="donations@127.0.0.1", cookie="secret_token", topologies=[zc.Local()])

# Output:
# zakat $25.0 on nonode@nohost
# zakat $25.0 on donations@127.0.0.1
