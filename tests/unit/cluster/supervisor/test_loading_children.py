"""Durable children whose states are being loaded."""

from types import SimpleNamespace

from tests.support.running import run
from zmqcluster.cluster.supervisor.loading_children import LoadingChildren, StatesLoaded
from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_CHILDREN_MAX
from zmqcluster.durable.assembly import LoadingChild
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import receive
from zmqcluster.stores.store import Key, Saved


class Counter(GenServer, durable="loading counters"):
    count: int = 0


def test_many_states_come_together_then_their_children_start_in_steps() -> None:
    async def main() -> list[int]:
        loading, steps, writer = LoadingChildren(), [], SimpleNamespace(now_s=lambda: 0.0)
        fields = Counter._durable
        for number in range(2 * STEP_CHILDREN_MAX + 1):
            loading.starts[number] = lambda saved: None
            LoadingChild(loading, number, writer, Key("kind", "name"), fields).set_result(Saved(1, 1, b"state"))
        while len(loading):
            assert isinstance(await receive(timeout_s=1.0), StatesLoaded)
            steps.append(len(list(loading.start_next())))
        return steps

    assert run(main) == [STEP_CHILDREN_MAX, STEP_CHILDREN_MAX, 1]
