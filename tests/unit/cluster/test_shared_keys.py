"""A cluster-wide key whose identity would depend on the order of a class's fields is refused where it is taken."""

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

import pytest

import zmqcluster as zc
from tests.support.bus.group_simulation import nodes
from zmqcluster.cluster.shared_keys import check_shared_key


@zc.message
@dataclass(frozen=True)
class Route:
    origin: str
    target: str


@zc.message
class Seat(NamedTuple):
    row: int
    place: int


@zc.message
@dataclass(frozen=True)
class Id:
    value: object


@zc.message
class Color(Enum):
    RED = 1


class Idle(zc.GenServer):
    pass


ROUTE = Route("Oslo", "Rome")
names = zc.ClusterRegistry("names")
groups = zc.Groups("groups")
children = zc.ClusterSupervisor("children")


async def as_coroutine(function, *arguments, **keywords):
    function(*arguments, **keywords)


@pytest.mark.parametrize(
    "take",
    [
        lambda locks: names.register(ROUTE),
        lambda locks: as_coroutine(names.put_meta, ROUTE, 1),
        lambda locks: as_coroutine(zc.ClusterRegistry, "other", meta={ROUTE: 1}),
        lambda locks: as_coroutine(groups.join, ROUTE),
        lambda locks: locks.register(ROUTE),
        lambda locks: locks.set_lock(ROUTE),
        lambda locks: locks.trans(ROUTE, list),
        lambda locks: Idle.start(name=names.via(ROUTE)),
        lambda locks: Idle.start(name=locks.via(ROUTE)),
        lambda locks: as_coroutine(zc.ChildSpec, "idle", Idle, name=names.via(ROUTE)),
        lambda locks: children.ensure("idle", Idle, name=locks.via(ROUTE)),
    ],
)
def test_each_call_that_takes_a_key_refuses_it(take):
    async def check():
        locks = await zc.StrongRegistry("locks", voters=[zc.node().name]).start_link()
        with pytest.raises(zc.ConfigError, match=r"Route.*a tuple such as \(key.origin, key.target\)") as raised:
            await take(locks)
        assert "Oslo" not in str(raised.value)
        assert (names.count(), locks.count(), groups.get_members(ROUTE)) == (0, 0, [])

    with nodes(1, names, groups, children) as simulation:
        simulation.run_on("a", check)


@pytest.mark.parametrize(
    "key",
    [Seat(1, 2), ("a", [ROUTE]), frozenset([ROUTE]), {"a": ROUTE}, Id(ROUTE), OrderedDict(a=ROUTE), zc.Shutdown(ROUTE)],
)
def test_an_instance_is_found_within_a_key(key):
    with pytest.raises(zc.ConfigError, match="cannot contain an instance"):
        check_shared_key(key)


def test_a_key_that_contains_itself_cannot_be_encoded():
    key = []
    key.append(key)
    with pytest.raises(zc.EncodeError):
        check_shared_key(key)


def test_keys_without_an_order_of_fields_and_local_keys_work():
    async def check():
        keys = [("a", (1, 2)), Id(1), Color.RED, zc.self(), names.via("x")]
        for key in keys:
            await names.register(key)
        assert names.keys() == keys
        local = await zc.Registry("local").start_link()
        server = await Idle.start(name=local.via(ROUTE))
        groups.join("all", server.pid)
        assert local.whereis(ROUTE) == groups.pick("all", key=ROUTE) == server.pid

    with nodes(1, names, groups) as simulation:
        simulation.run_on("a", check)
