"""Which peers a barrier counts as missing."""

import zmqcluster as zc
from zmqcluster.runtime.barrier import Barrier


async def test_peer_whose_server_stops_during_the_request_is_not_missing(node) -> None:
    async def exits_with(reason: object) -> None:
        raise zc.ServerExited("groups", reason)

    with Barrier({"stopped": exits_with(zc.Shutdown()), "killed": exits_with(zc.Killed())}) as barrier:
        await barrier.wait(1)
    assert barrier.missing == {"killed"}
