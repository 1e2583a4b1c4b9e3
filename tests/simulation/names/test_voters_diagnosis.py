"""What ``doctor`` says of the voters of strong registries, for each way to set them up wrongly."""

from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import forever
from zmqcluster.testing.simulation import Simulation
from zmqcluster.tools.monitoring.diagnosis import voter_problems

A, B, C, D = (f"{name}@10.0.0.{number}:7100" for number, name in enumerate("abcd", 1))


def with_voters(voters: Sequence[str]) -> Callable[[], Coroutine[Any, Any, None]]:
    async def main() -> None:
        await Supervisor.start_link([StrongRegistry("names", voters=voters)])
        await forever()

    return main


def problems_of(*lists: Sequence[str]) -> list[str]:
    """Return what node ``a`` says when each node has one of ``lists``."""
    with Simulation(1, len(lists)) as simulation:
        for name, voters in zip(simulation.names, lists, strict=True):
            simulation.start(name, with_voters(voters))
        simulation.run_ms(10_000)
        return simulation.at("a", voter_problems)


def test_a_right_set_up_has_no_problems() -> None:
    assert problems_of([A, B, C], [A, B, C], [A, B, C]) == []
    assert problems_of([A, B, C], [A, B, C], [A, B]) == []  # while one voter is being removed
    assert problems_of([]) == []


def test_two_voters_changed_at_once() -> None:
    (problem,) = problems_of([A, B, C], [A, B, C], [A, B, C, D, "e@10.0.0.5:7100"])
    assert problem.startswith(f"strong registry 'names': the voters of {A} are {A}, {B}, {C}, those of {C} are ")
    assert problem.endswith("2 differ, and only one may while you change them")


def test_a_node_without_voters_beside_one_that_has_some() -> None:
    (problem,) = problems_of([A, B], [], [A, B])[:1]
    assert f"those of {B} are not given: every node needs them" in problem


def test_fewer_voters_than_a_majority_answer() -> None:
    (problem,) = problems_of([A, C, D], [A, C, D])
    assert problem == f"strong registry 'names': only 1 of 3 voters answer {A}, not {C}, {D}"


def test_pods_of_a_deployment() -> None:
    pod, stable = "app@app-7c9d8b6f5c-x2kqz:7100", "app@app-0.app:7100"
    found = problems_of([A, pod, stable])
    assert [pod in problem and "Deployment" in problem for problem in found] == [True, False]
