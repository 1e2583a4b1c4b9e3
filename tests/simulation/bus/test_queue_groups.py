"""Queue groups: whom ``Groups.pick`` chooses, and the graceful stop of a node that has members."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.cluster.groups.protocol.memberships import NodeMembers
from zmqcluster.testing import Conditions, Simulation

pricers = zc.Groups("pricers")
heard = []  # the node of each member that has got a broadcast
KEYS = [*range(300), *(f"symbol {number}" for number in range(300)), ("eur", 1)]


class Pricer(zc.GenServer):
    def init(self) -> None:
        pricers.join("all")

    @zc.call
    async def price(self, work_s: float, padding: bytes = b"") -> bytes:
        await asyncio.sleep(work_s)
        return padding

    def handle_call(self, work_s, caller):
        asyncio.get_running_loop().call_later(work_s, caller.reply, None)
        return zc.NoReply()

    def handle_info(self, message):
        heard.append(zc.node().name)


async def program(members_count, labels=()):
    members = [zc.ChildSpec(f"member {number}", Pricer) for number in range(members_count)]
    await zc.Supervisor.start_link([zc.Groups("pricers", labels=labels), *members])
    await zc.forever()


@contextmanager
def started(seed=0, *, conditions=None, timing=None, **programs):
    """A cluster with a program on each node. The node ``web`` is a client."""
    clients = [name for name in programs if name == "web"]
    nodes = [name for name in programs if name != "web"]
    with Simulation(seed, nodes, clients=clients, conditions=conditions, timing=timing) as cluster:
        for name, main in programs.items():
            cluster.start(name, main)
        cluster.run_ms(5_000)
        yield cluster


def picks(cluster, name, count, **options):
    return cluster.at(name, lambda: [pricers.pick("all", **options) for _ in range(count)])


def picked_nodes(cluster, name, **options):
    return {pid.node.partition("@")[0] for pid in picks(cluster, name, 20, **options)}


def owners(cluster, name, **options):
    return cluster.at(name, lambda: {key: pricers.pick("all", key=key, **options) for key in KEYS})


def test_members_are_picked_in_turn_once_per_join():
    with started(a=partial(program, 1), b=partial(program, 2), web=partial(program, 0)) as cluster:
        cluster.at("a", lambda: pricers.join("all", pricers.get_local_members("all")))
        cluster.run_ms(100)
        members = cluster.at("web", lambda: pricers.get_members("all"))
        assert len(members) == 4
        assert Counter(picks(cluster, "web", 12)) == Counter(members * 3)


def test_no_member_is_favoured_while_another_comes_and_goes():
    async def churn():
        picked = Counter()
        for _ in range(300):
            for change in (pricers.join, pricers.leave):
                change("all")
                picked[pricers.pick("all")] += 1
        return [picked[pid] for pid in pricers.get_members("all")]

    with started(a=partial(program, 2)) as cluster:
        assert cluster.run_on("a", churn) == pytest.approx([250, 250], abs=50)


def test_a_member_that_has_just_exited_here_is_not_picked():
    async def stop_one():
        gone = pricers.pick("all")
        zc.monitor(gone)
        zc.exit(gone, zc.Kill())
        await zc.receive(zc.Down)
        assert gone not in {pricers.pick("all", key=key) for key in (None, None, *KEYS)}

    with started(a=partial(program, 2)) as cluster:
        cluster.run_on("a", stop_one)


def test_a_key_has_one_member_and_moves_only_with_it():
    with started(a=partial(program, 2), b=partial(program, 2), c=partial(program, 1)) as cluster:
        before = owners(cluster, "a")
        assert owners(cluster, "b") == owners(cluster, "c") == before
        assert min(Counter(before.values()).values()) > len(KEYS) / 5 * 0.6
        cluster.crash("c")
        cluster.run_ms(5_000)
        after = owners(cluster, "a")
        lost = [key for key in KEYS if before[key].node == cluster.full_name("c")]
        assert [key for key in KEYS if after[key] != before[key]] == lost != []


def test_near_prefers_our_label_and_falls_back_to_all():
    eu, us = ["gpu", "region=eu"], ["gpu", "region=us"]
    programs = {"a": partial(program, 2, eu), "b": partial(program, 1, us), "c": partial(program, 1)}
    with started(**programs, web=partial(program, 0, eu)) as cluster:
        assert picked_nodes(cluster, "web", near="region") == {"a"}
        assert picked_nodes(cluster, "b", near="region") == {"b"}
        assert picked_nodes(cluster, "c", near="region") == picked_nodes(cluster, "web") == {"a", "b", "c"}
        by_key = owners(cluster, "web", near="region")
        assert by_key == owners(cluster, "a", near="region")
        assert set(by_key.values()) == set(cluster.at("a", lambda: pricers.get_local_members("all")))
        cluster.crash("a")
        cluster.run_ms(5_000)
        assert picked_nodes(cluster, "web", near="region") == {"b", "c"}
        cluster.start("a", partial(program, 1))  # without its labels
        cluster.run_ms(5_000)
        assert picked_nodes(cluster, "web", near="region") == {"a", "b", "c"}


def test_near_without_such_a_label_warns_once(caplog):
    with started(a=partial(program, 1, ["region=eu"]), b=partial(program, 1, ["eu"])) as cluster:
        assert picked_nodes(cluster, "a", near="region") == {"a"}
        assert "pick(near=" not in caplog.text
        assert picked_nodes(cluster, "b", near="region") == {"a", "b"}
        cluster.stop("a")
        assert picked_nodes(cluster, "b", near="region") == {"b"}
        assert caplog.text.count("did not start Groups('pricers', labels=['region=...'])") == 1


def test_a_pick_does_not_list_an_unchanged_group_again(monkeypatch):
    with started(a=partial(program, 2, ["region=eu"])) as cluster:
        kinds = [{}, {"key": 1}, {"near": "region"}]
        for options in kinds:
            picks(cluster, "a", 1, **options)
        monkeypatch.delattr(NodeMembers, "listed")
        assert [len(set(picks(cluster, "a", 2, **options))) for options in kinds] == [2, 1, 2]


def test_an_empty_group_and_wrong_arguments_are_errors():
    with started(a=partial(program, 1), b=partial(program, 0)) as cluster:
        for near in ("", "region=eu", ["region"], True):
            with pytest.raises(zc.ConfigError, match="name of a label"):
                picks(cluster, "b", 1, near=near)
        with pytest.raises(zc.EncodeError):
            picks(cluster, "b", 1, key=object())
        cluster.stop("a")
        with pytest.raises(zc.NoMember, match="'all'"):
            picks(cluster, "b", 1)
    for labels in ("region=eu", {"region": "eu"}, [""], [1], None):
        with pytest.raises(zc.ConfigError, match="list of non-empty strings"):
            zc.Groups("pricers", labels=labels)


# --- the graceful stop


class Callers:
    """Plain tasks that make one call after the other."""

    def __init__(self, call):
        self.call = call
        self.outcomes = Counter()

    async def run(self, count):
        await asyncio.gather(*(self.repeat() for _ in range(count)))

    async def repeat(self):
        while True:
            try:
                await self.call()
                self.outcomes["answered"] += 1
            except zc.ClusterError as error:
                self.outcomes[type(error).__name__] += 1
                await asyncio.sleep(0.1)


def stop_time_s(cluster, name):
    began_s = cluster.loop.time()
    cluster.stop(name)
    return cluster.loop.time() - began_s


CALLS = {
    "in_turn": lambda: Pricer.at(pricers.pick("all")).price(0.1),
    "by_key": lambda: Pricer.at(pricers.pick("all", key=zc.node().random.random())).price(0.1),
    "deferred": lambda: zc.call(pricers.pick("all"), 0.7),
}


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("call", CALLS)
def test_a_rolling_restart_under_load_fails_no_call(seed, call):
    conditions = Conditions(latency_ms=(70, 80) if seed % 2 else (0.2, 2.0))
    programs = {"a": partial(program, 2), "b": partial(program, 1), "c": partial(program, 0)}
    with started(seed, conditions=conditions, timing=zc.Timing.wan(), **programs, web=programs["c"]) as cluster:
        callers = Callers(CALLS[call])
        for name in ("c", "web"):
            cluster.spawn(name, callers.run, 15)
        for name in ("a", "b"):
            cluster.run_ms(cluster.chance.uniform(500, 1_000))
            assert stop_time_s(cluster, name) < 4
            cluster.restart(name)
            cluster.run_ms(3_000)
        assert list(callers.outcomes) == ["answered"]
        assert picked_nodes(cluster, "web") == {"a", "b"}


def test_a_stopping_member_gets_broadcasts_and_no_picks():
    async def backlog():
        (member,) = pricers.get_members("all")
        pricer = Pricer.at(pricers.pick("all"))
        calls = [pricer.price.within(30)(4.0) for _ in range(3)]
        await asyncio.sleep(1.0)
        assert pricers.get_members("all") == [member]
        with pytest.raises(zc.NoMember, match="stopping"):
            pricers.pick("all")
        pricers.broadcast("all", "news")
        answers.extend(await asyncio.gather(*calls))

    answers = []
    heard.clear()
    with started(a=partial(program, 1), b=partial(program, 0)) as cluster:
        cluster.spawn("b", backlog)
        cluster.run_ms(100)
        cluster.stop("a", wait=False)
        cluster.run_ms(5_000)
        assert picked_nodes(cluster, "a") == {"a"}  # it has no other
        cluster.eventually(lambda: "a" not in cluster.running, 8_000)
        assert (len(answers), heard) == (3, [cluster.full_name("a")])


def test_a_node_that_joins_during_the_stop_does_not_pick_it():
    with Simulation(nodes=2) as cluster:
        cluster.start("a", partial(program, 1))
        cluster.run_ms(100)
        cluster.spawn("a", lambda: Pricer.at(pricers.pick("all")).price.within(30)(10.0))
        cluster.run_ms(100)
        cluster.stop("a", wait=False)
        cluster.start("b", partial(program, 1))
        cluster.run_ms(3_000)
        assert len(cluster.at("b", lambda: pricers.get_members("all"))) == 2
        assert picked_nodes(cluster, "b") == {"b"}


def test_a_long_call_on_the_way_is_answered(monkeypatch):
    async def call():
        answers.append(len(await Pricer.at(pricers.pick("all")).price(0.0, bytes(4_000_000))))

    answers, links = [], SlowLinks(monkeypatch)
    with started(a=partial(program, 1), b=partial(program, 0), timing=zc.Timing.wan()) as cluster:
        links.bytes_per_s.update(a=3e6, b=3e6)
        cluster.spawn("b", call)
        cluster.stop("a")
        cluster.run_ms(3_000)
        assert answers == [4_000_000]


def test_a_member_of_a_cluster_supervisor_is_drained():
    members = zc.ClusterSupervisor("members")

    async def host():
        await zc.Supervisor.start_link([pricers, members])
        await members.ensure("member", Pricer)
        await zc.forever()

    async def ask():
        pricer = Pricer.at(pricers.pick("all"))
        answers.extend(await asyncio.gather(*(pricer.price(1.0) for _ in range(3))))

    answers = []
    with started(a=host, b=partial(program, 0)) as cluster:
        cluster.spawn("b", ask)
        cluster.run_ms(100)
        cluster.stop("a", wait=False)
        cluster.run_ms(500)
        with pytest.raises(zc.NoMember, match="stopping"):
            picks(cluster, "b", 1)
        cluster.eventually(lambda: "a" not in cluster.running, 5_000)
    assert answers == [b""] * 3


def test_a_plain_process_works_off_its_mailbox():
    async def member():
        pricers.join("all")
        while True:
            number = await zc.receive()
            await asyncio.sleep(2.0)
            done.append(number)

    async def main():
        zc.spawn(member)
        await zc.forever()

    done = []
    with started(a=partial(program, 0), b=partial(program, 0)) as cluster:
        cluster.spawn("a", main)
        cluster.run_ms(100)
        cluster.run_on("b", lambda: [zc.send(pricers.pick("all"), number) for number in range(5)])
        assert stop_time_s(cluster, "a") < 11
        assert done == [0, 1, 2, 3, 4]


def test_calls_to_a_kept_pid_do_not_prolong_the_stop():
    with started(a=partial(program, 1), b=partial(program, 0)) as cluster:
        (pid,) = picks(cluster, "b", 1)
        cluster.spawn("b", Callers(lambda: Pricer.at(pid).price(0.1)).run, 5)
        cluster.run_ms(500)
        assert stop_time_s(cluster, "a") < 1


@pytest.mark.parametrize("fault", ["block", "stall", "crash"])
def test_a_silent_peer_holds_the_stop_only_to_its_limit(fault, caplog):
    with started(a=partial(program, 1), b=partial(program, 0), timing=zc.Timing.wan()) as cluster:
        (member,) = picks(cluster, "b", 1)
        cluster.run_ms(100)
        scheduler = cluster.node("a").scheduler
        getattr(cluster, fault)("b")
        cluster.stop("a", wait=False)
        cluster.eventually(lambda: not scheduler.is_alive(member), 5_100)
        assert fault == "crash" or f"{cluster.full_name('b')} has not confirmed" in caplog.text


@pytest.mark.parametrize(("is_picked", "limit_s"), [(True, 48), (False, 5)])
def test_a_hanging_member_holds_the_stop_only_to_its_limit(is_picked, limit_s, caplog):
    with started(a=partial(program, 1), b=partial(program, 0)) as cluster:
        (pid,) = cluster.at("a", lambda: pricers.get_members("all"))
        cluster.at("a", lambda: pricers.join("other", zc.spawn(zc.forever)))
        cluster.run_ms(100)
        cluster.at("b", lambda: pricers.pick("all" if is_picked else "other"))
        cluster.at("a", lambda: pricers.leave("other", pricers.get_members("other")))
        cluster.spawn("b", Callers(lambda: Pricer.at(pid).price(1_000)).run, 1)
        cluster.run_ms(100)
        assert limit_s <= stop_time_s(cluster, "a") < limit_s + 1
        assert f"still busy, such as {pid}" in caplog.text


@pytest.mark.parametrize(("is_peer_blocked", "limit_ms"), [(False, 100), (True, 1_100)])
def test_a_program_that_never_picks_stops_promptly_and_quietly(is_peer_blocked, limit_ms, caplog):
    with started(a=partial(program, 2), b=partial(program, 0), timing=zc.Timing.wan()) as cluster:
        busy, deferring = cluster.at("b", lambda: pricers.get_members("all"))
        cluster.spawn("b", Callers(lambda: Pricer.at(busy).price(1_000)).run, 1)
        cluster.spawn("b", Callers(lambda: zc.call(deferring, 1_000)).run, 1)
        cluster.run_ms(100)
        scheduler = cluster.node("a").scheduler
        if is_peer_blocked:
            cluster.block("b")
        cluster.stop("a", wait=False)
        cluster.eventually(lambda: not scheduler.is_alive(busy), limit_ms)
        assert [each.message for each in caplog.records if each.levelname != "INFO"] == []


def test_the_messages_of_a_client_that_has_left_are_handled():
    with started(a=partial(program, 1), web=partial(program, 0)) as cluster:
        cluster.spawn("web", Callers(lambda: Pricer.at(pricers.pick("all")).price(3.0)).run, 1)
        cluster.run_ms(100)
        heard.clear()
        cluster.at("web", lambda: zc.send(pricers.pick("all"), "news"))
        cluster.stop("web")
        cluster.stop("a")
        assert heard == [cluster.full_name("a")]


def test_a_main_that_is_a_member_does_not_wait_for_itself(caplog):
    async def main():
        await zc.Supervisor.start_link([pricers, Pricer])
        pricers.join("all")
        return pricers.pick("all")

    zc.run(main)
    assert "still busy" not in caplog.text
