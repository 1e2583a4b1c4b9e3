"""Starting processes."""

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from zmqcluster.errors import UsageError


def test_spawn_link_by_a_process_of_another_node_then_usage_error(network: SchedulerNetwork) -> None:
    async def nothing() -> None:
        """Not started."""

    problem = Recorder(network["a"]).run(lambda: network["b"].spawn(nothing(), link=True))
    assert isinstance(problem, UsageError)
    assert network["b"].process_count == 0
