"""The steps of the upgrade guide and its rollback, with work of every kind in flight.

That is messages, a queue group and requests of a Bus, broadcasts, jobs, permits, calls and letters.
Three nodes and a web server run tests/support/upgrade/orders_node.py. The test's own node stays up, and hosts
no workers.
``make test-upgrade ARGS="-m soak -k hard"`` runs the hard case, which takes minutes.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from subprocess import Popen
from typing import Any

import pytest

import zmqcluster as zc
from tests.cluster.upgrade import test_upgrade
from tests.cluster.upgrade.test_upgrade import WITHIN_S, Site, until
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release
from tests.support.upgrade import orders_node
from tests.support.upgrade.orders_node import (
    CHANNELS,
    JOURNAL,
    KIND,
    LEDGERS,
    RUNNING,
    RUNNING_PER_GROUP,
    Customer,
    buy,
    insist,
    note,
    on_the_bus,
    repeat,
    request_quote,
    send_parcel,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900), needs_release]

site = test_upgrade.site
WEB, STEPS = "web", ["charge", "ship", "ask"]
HELD_STAGES = ("call", "retry", "sleep", "signal", "letter")
BURST_COUNT = 20  # several for each of the five processes


class Journal:
    """What the processes have noted so far."""

    def __init__(self) -> None:
        self.offset = 0
        self.lines: list[list[Any]] = []  # all but the broadcasts, in order
        self.events: dict[str, list[list[Any]]] = defaultdict(list)  # each begins with the pid of its process
        self.heard: dict[tuple[str, int, int], list[int]] = defaultdict(list)  # by channel, subscriber and publisher
        Path(JOURNAL).touch()

    def read(self) -> None:
        with open(JOURNAL, "rb") as file:
            file.seek(self.offset)
            whole_lines, newline, _ = file.read().rpartition(b"\n")
        self.offset += len(whole_lines + newline)
        for event, pid, *values in map(json.loads, whole_lines.splitlines()):
            if event == "heard":
                channel, publisher, number = values
                self.heard[channel, pid, publisher].append(number)
            else:
                self.lines.append([event, pid, *values])
                self.events[event].append([pid, *values])

    async def wait_for(self, is_true: Callable[[], object]) -> None:
        await until(lambda: self.read() or is_true())

    def killed(self) -> set[int]:
        return {victim for _, victim, _ in self.events["killing"]}

    def held_in(self, pid: int) -> set[str]:
        return {order for each, order in self.events["held"] if each == pid}

    def unpacked(self) -> set[str]:
        return {parcel for _, parcel in self.events["sent"]} - {parcel for _, parcel in self.events["packed"]}


class Deploy:
    """Replaces one process at a time, each while work of every kind is in flight."""

    def __init__(self, site: Site, bus: zc.AsyncBus, purchases: asyncio.TaskGroup, journal: Journal) -> None:
        self.site, self.bus, self.purchases, self.journal = site, bus, purchases, journal
        self.lost_parcels: set[str] = set()  # those that a killed member may have had

    def pids(self) -> list[int]:
        return [os.getpid(), *(process.pid for process in self.site.processes.values())]

    async def start(self, name: str, python: str) -> None:
        if name == WEB:
            self.site.spawn(WEB, python, [self.site.web, *self.site.names])
        else:
            await self.site.restart(name, python)

    async def wait_for_traffic(self) -> None:
        """Wait until each process has heard more from each, and the web server has completed more purchases."""
        journal = self.journal
        journal.read()
        pids = self.pids()
        counts = {path: len(journal.heard[path]) for path in itertools.product(CHANNELS, pids, pids)}
        web_pid = self.site.processes[WEB].pid

        def count_purchases() -> int:
            return sum(pid == web_pid for pid, *_ in journal.events["bought"])

        purchases_count = count_purchases()
        await journal.wait_for(lambda: all(len(journal.heard[path]) > count for path, count in counts.items()))
        await journal.wait_for(lambda: count_purchases() > purchases_count)

    async def find_key(self, pid: int, prefix: str) -> str:
        """Return a new key whose worker runs in that process."""
        keys = (f"{prefix} {number}" for number in itertools.count())
        async with asyncio.timeout(WITHIN_S):
            while True:
                key = next(keys)
                if await repeat(self.site.client[key].host.within(WITHIN_S)) == pid:
                    return key

    async def hold_orders(self, pid: int, label: str) -> tuple[list[str], list[str]]:
        """Hold an order at each stage on that node. Return those whose code is running, and those that wait."""
        client, journal = self.site.client, self.journal
        key, called_key = await self.find_key(pid, f"jobs {label}"), await self.find_key(pid, f"call {label}")
        permits = [f"permit {label} {number}" for number in range(RUNNING_PER_GROUP + 1)]
        call, retry, sleep, signal, letter = (f"{stage} {label}" for stage in HELD_STAGES)
        for order in (retry, sleep, signal, letter):
            self.purchases.create_task(buy(client, key, order, "tenant 0"))
        for order in permits:
            self.purchases.create_task(buy(client, key, order, "held"))
        self.purchases.create_task(buy(client, called_key, call, "tenant 1"))
        held = partial(journal.held_in, pid)
        await journal.wait_for(lambda: {call, retry, sleep, letter} <= held())
        await journal.wait_for(lambda: [pid, signal, "ask"] in journal.events["step"])
        await journal.wait_for(lambda: len(held().intersection(permits)) >= RUNNING_PER_GROUP)
        await self.wait_for_permits(lambda holders, backlog: holders >= RUNNING_PER_GROUP and backlog >= 1)
        await self.wait_for_traffic()
        assert len(held().intersection(permits)) == RUNNING_PER_GROUP  # the last one waits in the backlog
        assert await self.has_letters()
        return [call, *permits], [retry, sleep, signal, letter]

    async def hold_request(self, pid: int) -> str:
        """Hold a request in the served function of that process, and return its order."""
        order = f"request {pid}"
        self.purchases.create_task(request_quote(self.bus, f"quote.{pid}", order))
        await self.journal.wait_for(lambda: [pid, order] in self.journal.events["held"])
        return order

    async def hold_servers(self, label: str) -> set[str]:
        """Hold requests in the servers of the shared service, with more that have not begun. Return all orders.

        If all servers run this release, none stays free, and the other requests wait at their caller.
        """
        orders = {f"request {label} {number}" for number in range(BURST_COUNT)}
        for order in orders:
            self.purchases.create_task(request_quote(self.bus, "quote", order))
        is_upgraded = all(process.args[0] == NEW for process in self.site.processes.values())
        enough = all if is_upgraded else any
        await self.journal.wait_for(lambda: enough(orders & self.journal.held_in(pid) for pid in self.pids()))
        return orders

    async def hold_parcels(self, pid: int) -> set[str]:
        """Send a burst, of which that member of the queue group holds one parcel, and leaves its others unread."""
        parcels = {f"parcel {pid} {number}" for number in range(BURST_COUNT)}
        for parcel in parcels:
            await send_parcel(self.bus, parcel)
        await self.journal.wait_for(lambda: parcel_gates(parcels, pid) & self.journal.held_in(pid))
        for other in set(self.pids()) - {pid}:  # only now, or they would have got the whole burst
            open_gates(parcel_gates(parcels, other))
        return parcels

    async def wait_for_exit(self, process: Popen[bytes], requests: set[str], parcels: set[str]) -> None:
        """Let it finish the requests that it begins, and its parcel once it has handed the unread ones over."""
        async with asyncio.timeout(WITHIN_S):
            while process.poll() is None:
                self.journal.read()
                held = self.journal.held_in(process.pid)
                open_gates(requests & held)
                gates = parcel_gates(parcels & self.journal.unpacked(), process.pid)
                if gates <= held:
                    open_gates(gates)
                await asyncio.sleep(0.05)

    async def wait_for_parcels(self) -> None:
        """Wait until all that have been sent so far are packed."""
        self.journal.read()
        parcels = self.journal.unpacked() - self.lost_parcels
        await self.journal.wait_for(lambda: parcels.isdisjoint(self.journal.unpacked()))

    async def replace(self, name: str, python: str, signal: Signals) -> None:
        process = self.site.processes[name]
        host = self.site.processes[self.site.names[0]] if name == WEB else process
        running, waiting = await self.hold_orders(host.pid, str(process.pid))
        running.append(await self.hold_request(process.pid))
        requests = await self.hold_servers(str(process.pid))
        await self.wait_for_parcels()
        parcels = await self.hold_parcels(process.pid)
        gaps_count = len(self.journal.events["parcels lagged"])
        if signal is SIGKILL:
            note("killing", process.pid, name)
        process.send_signal(signal)
        open_gates(running)  # a graceful shutdown waits for them
        await self.wait_for_exit(process, requests, parcels)
        assert process.returncode == (0 if signal is SIGTERM else -SIGKILL)
        await self.start(name, python)
        await self.wait_for_traffic()
        open_gates([*waiting, *requests])
        if signal is SIGKILL:  # a queue group loses the messages of a killed member, and reports that
            await self.journal.wait_for(lambda: len(self.journal.events["parcels lagged"]) > gaps_count)
            self.lost_parcels = self.journal.unpacked()
            assert 1 < len(parcels & self.lost_parcels) < BURST_COUNT  # it had unread ones, and so had the others
        self.check()

    def check(self) -> None:
        self.journal.read()
        check_broadcasts(self.journal)
        check_parcels(self.journal)
        check_requests(self.journal)
        check_limit(self.journal)
        check_steps(self.journal)

    async def wait_for_permits(self, is_true: Callable[[int, int], bool]) -> None:
        async with asyncio.timeout(WITHIN_S):
            while not is_true(*await repeat(self.site.client["auditor"].permits.within(WITHIN_S))):
                await asyncio.sleep(0.05)

    async def has_letters(self) -> bool:
        async with self.site.reading() as store:
            return bool([letter async for letter in store.letters(KIND)])


def parcel_gates(parcels: set[str], pid: int) -> set[str]:
    return {f"{parcel} in {pid}" for parcel in parcels}


def open_gates(orders: Iterable[str]) -> None:
    for order in orders:
        Path(order).touch()


def check_broadcasts(journal: Journal) -> None:
    """Between its first and its last, a subscriber has got each broadcast of a publisher once, and in order."""
    for path, numbers in journal.heard.items():
        assert numbers == [*range(numbers[0], numbers[-1] + 1)], path
    assert not any(count for _, count in journal.events["lagged"])  # a count of 0 is the precaution after a kill


def check_last_broadcasts(journal: Journal) -> None:
    for publisher, channel, count in journal.events["published"]:
        assert journal.heard[channel, os.getpid(), publisher][-1] >= count - 1


def check_parcels(journal: Journal) -> None:
    """No parcel was packed twice, and the queue group has had no gap before the first kill."""
    counts = Counter(parcel for _, parcel in journal.events["packed"])
    assert [parcel for parcel, count in counts.items() if count > 1] == []
    assert journal.killed() or not journal.events["parcels lagged"]


def check_requests(journal: Journal) -> None:
    """No request has run twice, and one has failed only if it was sent to a server that was killed."""
    servers = {order: pid for pid, order in journal.events["quoting"]}
    assert len(servers) == len(journal.events["quoting"])
    for _, order, reply in journal.events["quoted"]:
        assert reply == f"quote for {order}"
    for _, order, error in journal.events["unquoted"]:
        if order in servers:
            assert servers[order] in journal.killed(), (order, error)
        else:  # the server was killed before it began the request
            assert any(name in error for _, _, name in journal.events["killing"]), (order, error)


def check_limit(journal: Journal) -> None:
    """The steps that ran at once have reached both bounds of the limit, and never exceeded them."""
    holders: dict[str, tuple[int, str]] = {}  # the pid and the group, by receipt
    killed: set[int] = set()
    peak = group_peak = 0
    for event, pid, *values in journal.lines:
        if event == "permit taken":
            holders[values[0]] = pid, values[1]
        elif event == "permit left":
            del holders[values[0]]
        elif event == "killing":
            killed.add(values[0])
        groups = Counter(group for holder, group in holders.values() if holder not in killed)
        peak, group_peak = max(peak, groups.total()), max([group_peak, *groups.values()])
    assert (peak, group_peak) == (RUNNING, RUNNING_PER_GROUP)


def check_steps(journal: Journal) -> None:
    """A step has run again only if its node was killed, and never after the next step."""
    runs = defaultdict(list)
    for pid, order, step in journal.events["step"]:
        runs[order].append((step, pid))
    bought, killed = {order for _, order, *_ in journal.events["bought"]}, journal.killed()
    for order, steps in runs.items():
        names = [step for step, _ in itertools.groupby(step for step, _ in steps)]
        assert names == (STEPS if order in bought else STEPS[: len(names)]), (order, steps)
        repeated_on = {pid for (step, pid), (following, _) in itertools.pairwise(steps) if step == following}
        assert repeated_on <= killed, (order, steps)


async def check_orders(site: Site, journal: Journal) -> None:
    """Each call and letter has taken effect once, and each job has returned its saved receipt and its signal."""
    bought = journal.events["bought"]
    for _, order, key, group, job_id, _, approval in bought:
        assert await insist(site.client[key].place, order, order, group) == job_id
        assert approval == f"approved {order}"
    entries = defaultdict(list)
    for key in LEDGERS:
        for order, sort, text in await site.client[key].read.within(WITHIN_S)():
            entries[order, sort].append(text)
    for _, order, *_, receipt, _ in bought:
        assert entries.pop((order, "placed")) == [""]
        assert entries.pop((order, "charged")) == [receipt]
        reminders = entries.pop((order, "reminded"))
        assert reminders == [*map(str, range(len(reminders) - 1)), "last"]
    assert not entries
    assert [job async for job in site.client.jobs()] == []


@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize("is_hard", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["once", "hard"])
def test_an_upgrade_and_a_rollback_lose_nothing_in_flight(site: Site, monkeypatch, is_hard: bool) -> None:
    """One node is killed in each direction. The hard case goes there and back twice, under more load."""
    monkeypatch.chdir(site.folder)
    if is_hard:
        monkeypatch.setenv("ORDER_LANES", "24")
        monkeypatch.setenv("BROADCAST_EVERY_S", "0.01")
    site.program = "orders_node"
    site.names.append(free_name("shop2"))
    site.client = zc.Workers(Customer, supervisor=zc.ClusterSupervisor(KIND, hosts=False))
    site.open_with(OLD)
    journal = Journal()

    async def main() -> None:
        await zc.Supervisor.start_link([orders_node.feed, site.client, orders_node.Radio])
        async with on_the_bus() as bus, asyncio.TaskGroup() as purchases:
            deploy = Deploy(site, bus, purchases, journal)
            await asyncio.gather(*(deploy.start(name, OLD) for name in site.names))
            await deploy.start(WEB, OLD)
            await deploy.wait_for_traffic()
            backup = await site.command("backup", "before.db")
            assert backup.returncode == 0, backup.stderr
            for number, python in enumerate((NEW, OLD) * (2 if is_hard else 1)):
                killed_name = site.names[(number + 1) % len(site.names)]
                for name in (*site.names, WEB):
                    await deploy.replace(name, python, SIGKILL if name == killed_name else SIGTERM)
            await site.stop(WEB)
            assert site.processes[WEB].returncode == 0
            await deploy.wait_for_parcels()
            check_last_broadcasts(journal)
        await deploy.wait_for_permits(lambda holders, backlog: holders == backlog == 0)
        async with asyncio.timeout(WITHIN_S):
            while await deploy.has_letters():
                await asyncio.sleep(0.1)
        deploy.check()
        await check_orders(site, journal)
        has_ended.set()

    has_ended = asyncio.Event()
    site.run(main)
    assert has_ended.is_set()  # a node that is interrupted returns without an error
