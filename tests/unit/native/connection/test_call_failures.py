"""Errors of calls between nodes."""

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Echo, SchedulerNetwork, outcome, start_echo
from zmqcluster.errors import CallRefused, EncodeError, NoConnectionError, NoProcessError, Refusal, ServerExited
from zmqcluster.testing import Simulation


def test_error_that_cannot_be_sent_then_its_text_arrives(connected: SchedulerNetwork) -> None:
    class WithoutText(Exception):
        def __str__(self) -> str:
            raise ValueError

    echo = Echo()
    start_echo(connected["b"], echo, name="echo")
    calls = [connected["a"].call(("echo", "b"), "hold", None) for _ in range(3)]
    connected.run()
    echo.held[0].fail(WithoutText())
    echo.held[1].fail(NoConnectionError(object(), object()))
    echo.held[2].fail(EncodeError("path", "problem"))
    connected.run()
    first, second, third = (outcome(call) for call in calls)
    assert isinstance(first, CallRefused) and (first.kind, first.text) == ("WithoutText", "<WithoutText>")
    assert isinstance(second, NoConnectionError) and second.problem.startswith("<object object at ")
    assert isinstance(third, EncodeError)


def test_error_of_another_process_is_passed_on_then_it_does_not_name_the_server(connected: SchedulerNetwork) -> None:
    echo = Echo()
    start_echo(connected["b"], echo, name="echo")
    calls = [connected["a"].call(("echo", "b"), "hold", None) for _ in range(2)]
    connected.run()
    echo.held[0].reply(Refusal(NoProcessError("ledger")))
    echo.held[1].reply(Refusal(ServerExited("ledger", "tired")))
    connected.run()
    missing, exited = (outcome(call) for call in calls)
    assert (type(missing), missing.dest) == (NoProcessError, "ledger")
    assert (type(exited), exited.server, exited.reason) == (ServerExited, "ledger", "tired")


def test_missing_method_names_the_node_and_works_after_its_upgrade() -> None:
    class Before(zc.GenServer):
        pass

    class After(zc.GenServer):
        @zc.call
        def refund(self) -> str:
            return "done"

    with Simulation(seed=1, nodes=2) as cluster:
        cluster.start("a")
        node = cluster.start("b").name
        cluster.run_on("b", lambda: Before.start(name="till"))
        with pytest.raises(zc.NoSuchMethod, match=f"It runs on {node}, .* retry when that node is upgraded") as caught:
            cluster.run_on("a", lambda: After.at(("till", node)).refund())
        assert caught.value.node == node
        cluster.stop("b")
        cluster.restart("b")
        cluster.run_on("b", lambda: After.start(name="till"))
        cluster.eventually(lambda: cluster.node("a").nodes(), 10_000)
        assert cluster.run_on("a", lambda: After.at(("till", node)).refund()) == "done"
