"""What mypy knows of the arguments of starts: they are those of ``init``, or of the function.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from typing import Any, assert_type

import zmqcluster as zc


class Account(zc.GenServer):
    """A server whose init has each kind of parameter."""

    def init(self, balance: int, limit: float = 0.0, *, note: str = "") -> None: ...


class Cache[T](zc.GenServer):
    """A server of any type, whose init is async."""

    async def init(self, value: T) -> None: ...


class Plain(zc.GenServer):
    """A server without an init."""


async def starts(registry: zc.Registry, some: type[zc.GenServer], row: list[int], options: dict[str, Any]) -> None:
    for start in (Account.start, Account.start_link):
        assert_type(await start(1), Account)
        assert_type(await start(1, 2.5, note="x"), Account)
        assert_type(await start(1, name="DON-7"), Account)
        assert_type(await start(1, 2.5, name=registry.via("DON-7"), timeout_s=1), Account)
        assert_type(await start(1, name="DON-7", note="x"), Account)
        assert_type(await start(1, timeout_s=1.0, note="x"), Account)
        await start(*row, name="DON-7", **options)
    await Cache.start(1, name="cache")
    assert_type(await Cache[str].start_link("x"), Cache[str])
    assert_type(await Plain.start(name="plain"), Plain)
    assert_type(await some.start(1, "any", name="x", other=2), zc.GenServer)
    await zc.Supervisor.start_link([Account], strategy="one_for_all", name="tree")


async def wrong_starts() -> None:
    await Account.start()  # E: All overload variants of "start" of "Starter" require at least one argument
    await Account.start("1")  # E: No overload variant of "start" of "Starter" matches argument type "str"
    await Account.start(1, note=2)  # E: No overload variant of "start" of "Starter" matches argument types "int", "int"
    await Account.start(1, nota="x")  # E: No overload variant of "start" of "Starter" matches
    await Account.start_link(1, 2, 3)  # E: No overload variant matches argument types "int", "int", "int"
    await Account.start_link("1", name="x")  # E: No overload variant matches argument types "str", "str"
    await Account.start(1, 2, 3, name="x")  # E: No overload variant of "start" of "Starter" matches argument types
    await Account.start(name="x")  # E: Incompatible types in "await" (actual type "InitNeedsMoreArguments"
    await Account.start("1", timeout_s=1)  # E: No overload variant of "start" of "Starter" matches argument types
    await Account.start(timeout_s=1)  # E: Incompatible types in "await" (actual type "InitNeedsMoreArguments"
    await Account.start("1", name="x", note="a")  # E: No overload variant of "start" of "Starter" matches argument
    await Account.start("1", timeout_s=1, note="a")  # E: No overload variant of "start" of "Starter" matches argument
    await Account.start(1, 2, 3, timeout_s=1, note="a")  # E: No overload variant of "start" of "Starter" matches
    await Account.start(1, name=7)  # E: No overload variant of "start" of "Starter" matches argument types "int", "int"
    await zc.Supervisor.start_link([], strategy="one")  # E: No overload variant matches argument types


async def wrong_starts_that_are_not_found() -> None:
    """A checker cannot add ``name`` or ``timeout_s`` to the keywords of ``init``: beside them it checks none."""
    await Account.start(1, name="x", note=2)
    await Account.start(1, timeout_s=1, nota="x")
    await Account.start(name="x", note="a")


async def ensures(workers: zc.ClusterSupervisor, names: zc.ClusterRegistry) -> None:
    assert_type(await workers.ensure("a", Account, 1), Account)
    assert_type(await workers.ensure("a", Account, 1, 2, name=names.via("a"), restart="transient"), Account)
    assert_type(await workers.ensure("a", Account, 1, kwargs={"note": "x"}, timeout_s=1.0), Account)
    assert_type(await workers.ensure("a", Plain), Plain)
    await workers.ensure("a", Account)  # E: Argument 2 to "ensure" of "ClusterSupervisor" has incompatible type
    await workers.ensure("a", Account, "1")  # E: Argument 2 to "ensure" of "ClusterSupervisor" has incompatible type
    await workers.ensure("a", Account, 1, 2, 3)  # E: Too many arguments for "ensure"
    await workers.ensure("a", Account, 1, restart="always")  # E: No overload variant of "ensure" of "ClusterSupervisor"
    await workers.ensure("a", int)  # E: Argument 2 to "ensure" of "ClusterSupervisor" has incompatible type "type[int]"


async def work(path: str, tries: int = 3) -> None: ...


def spawns(account: Account, any_arguments: tuple[Any, ...]) -> None:
    assert_type(zc.spawn(work, "a"), zc.Pid)
    assert_type(zc.spawn(work, "a", 1, name="worker", bound=10, policy="refuse"), zc.Pid)
    assert_type(zc.spawn_link(work, "a", name="worker"), zc.Pid)
    assert_type(zc.spawn_monitor(work, "a", 1), tuple[zc.Pid, zc.Ref])
    zc.spawn(lambda: print("x"))
    zc.spawn(print, "x", 1)
    zc.spawn(work, 1)  # E: Argument 1 has incompatible type "Callable[[str, int], Coroutine
    zc.spawn(work)  # E: Argument 1 has incompatible type "Callable[[str, int], Coroutine
    zc.spawn_link(work, "a", 1, 2)  # E: Argument 1 to "spawn_link" has incompatible type
    zc.spawn_monitor(work, "a", "b")  # E: Argument 1 to "spawn_monitor" has incompatible type
    zc.spawn(work("a"))  # E: Argument 1 has incompatible type "Coroutine[Any, Any, None]"


# --- names for annotations


class First:
    """A strategy of one's own."""

    def choose(self, child_id: str, members: tuple[str, ...]) -> str:
        return members[0]


class Informed:
    """A strategy that uses more than the names."""

    is_steady = False

    def choose(self, child: zc.ChildId, members: tuple[zc.Member, ...]) -> str:
        return min(members, key=lambda member: member.load) if child.server else members[0]


class Wrong:
    def choose(self, child_id: int) -> str:
        return ""


def children(is_large: bool) -> list[zc.Child]:
    return [Account, (Account, 1), zc.ChildSpec("a", Account, (1,)), zc.Registry("names")]


async def annotated(placement: zc.Placement, topologies: list[zc.Topology], strategy: zc.Strategy) -> None:
    zc.ClusterSupervisor("workers", distribution=placement)
    zc.ClusterSupervisor("workers", distribution=First())
    zc.ClusterSupervisor("workers", distribution=Informed())
    zc.ClusterSupervisor("workers", distribution=Wrong())  # E: Argument "distribution" to "ClusterSupervisor" has
    zc.Node("a@127.0.0.1", topologies=[*topologies, zc.Local()])
    await zc.Supervisor.start_link([Account], strategy=strategy)
    zc.Node("a@127.0.0.1", topologies=[zc.Node()])  # E: List item 0 has incompatible type "Node"; expected "Topology"
    children(True).append(7)  # E: Argument 1 to "append" of "list" has incompatible type "int"
