"""Back pressure of mailboxes: floods from this node and from others, circles, and senders that cannot be paused."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.core import _core
from zmqcluster.support.constants import MAILBOX_BYTES_MAX, UNACKED_MESSAGES_MAX
from zmqcluster.testing import Simulation

BUDGET_BYTES = 16 * 2**20
PAYLOAD_BYTES = 64 * 1024
FITTING_COUNT = BUDGET_BYTES // PAYLOAD_BYTES

pytestmark = pytest.mark.usefixtures("quiet")
from_both = pytest.mark.parametrize("sender", ["b", "a"], ids=["local", "remote"])


def connected(budget_bytes: int = BUDGET_BYTES) -> Simulation:
    simulation = Simulation(0, 2)
    for name in "ab":
        simulation.start(name).scheduler.mailbox_bytes_max = budget_bytes
    return simulation


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with connected() as simulation:
        simulation.run_ms(2_000)
        yield simulation


def payload(number: int) -> tuple[int, bytes]:
    return number, bytes(PAYLOAD_BYTES)


class Flood:
    """Sends to its destinations in turn, up to one message in a millisecond, until a send is refused."""

    def __init__(self, dests: list[Any], send: Callable[[Any, Any], object] = zc.send) -> None:
        self.dests, self.send = dests, send
        self.count = 0
        self.error: zc.MailboxOverloaded | None = None

    async def run(self, count: int = 4 * FITTING_COUNT) -> None:
        while self.count < count and self.error is None:
            self.send_one()
            await asyncio.sleep(0.001)

    def send_one(self) -> None:
        try:
            self.send(self.dests[self.count % len(self.dests)], payload(self.count))
            self.count += 1
        except zc.MailboxOverloaded as error:
            self.error = error


class Slow(zc.GenServer):
    def init(self, seen: list[int], each_s: float = 0.02) -> None:
        self.seen, self.each_s = seen, each_s

    async def handle_cast(self, request: Any) -> None:
        await asyncio.sleep(self.each_s)
        self.seen.append(request[0])

    async def handle_info(self, message: Any) -> None:
        await self.handle_cast(message)

    def handle_call(self, request: Any, caller: Any) -> Any:
        return request


def start_slow(cluster: Simulation, seen: list[int], **options: Any) -> zc.Pid:
    async def start() -> zc.Pid:
        return (await Slow.start(seen, **options)).pid

    return cluster.run_on("b", start)


async def never_reads() -> None:
    await asyncio.Event().wait()


def waiting(cluster: Simulation, *pids: zc.Pid) -> int:
    return sum(len(cluster.node(pid.node[0]).scheduler.messages_at(pid)) for pid in pids)


def most_waiting(cluster: Simulation, ms: int, *pids: zc.Pid) -> int:
    counts = []
    for _ in range(ms // 50):
        cluster.run_ms(50)
        counts.append(waiting(cluster, *pids))
    return max(counts)


@from_both
@pytest.mark.parametrize("way", ["send", "cast", "name"])
def test_a_slow_server_paces_its_sender_and_gets_everything(cluster: Simulation, sender: str, way: str) -> None:
    seen: list[int] = []
    pid = start_slow(cluster, seen, name="slow")
    flood = Flood([("slow", pid.node) if way == "name" else pid], zc.cast if way == "cast" else zc.send)
    cluster.spawn(sender, flood.run, 300)
    assert FITTING_COUNT // 8 < most_waiting(cluster, 7_000, pid) < FITTING_COUNT // 3
    assert (seen, flood.error) == (list(range(300)), None)
    assert cluster.node("b").scheduler.mailbox_bytes(pid) == 0


@from_both
def test_tiny_messages_are_paced_too(cluster: Simulation, sender: str) -> None:
    cluster.node("b").scheduler.mailbox_bytes_max = 2**21
    pid = start_slow(cluster, [])

    async def flood() -> None:
        for first in range(0, 100_000, 100):
            for number in range(first, first + 100):
                zc.cast(pid, (number,))
            await asyncio.sleep(0.001)

    sending = cluster.spawn(sender, flood)
    assert 1_000 < most_waiting(cluster, 5_000, pid) < 8_000
    assert cluster.node(sender).scheduler.is_alive(sending)


@from_both
def test_a_process_that_never_reads_is_bounded_and_others_are_served(cluster: Simulation, sender: str) -> None:
    pid, other = cluster.spawn("b", never_reads), start_slow(cluster, [])
    flood = Flood([pid])
    cluster.spawn(sender, flood.run)

    async def ask() -> float:
        began_s = asyncio.get_running_loop().time()
        assert await zc.call(other, payload(1)) == payload(1)
        return asyncio.get_running_loop().time() - began_s

    for _ in range(8):
        cluster.run_ms(8_000)
        assert cluster.run_on(sender, ask) < 0.05
    assert flood.count == waiting(cluster, pid) < FITTING_COUNT
    assert "was not sent" in str(flood.error)
    assert cluster.node("a").nodes() == [pid.node]


@from_both
@pytest.mark.parametrize("count", [20, 1_000])
def test_a_flood_over_many_mailboxes_shares_the_budget(cluster: Simulation, sender: str, count: int) -> None:
    pids = [cluster.spawn("b", never_reads) for _ in range(count)]
    flood = Flood(pids)
    cluster.spawn(sender, flood.run)
    cluster.run_ms(10_000)
    assert FITTING_COUNT // 2 < flood.count == waiting(cluster, *pids) < FITTING_COUNT * 1.15


@from_both
def test_plain_tasks_are_refused_until_the_mailbox_has_drained(cluster: Simulation, sender: str) -> None:
    seen: list[int] = []
    pid = start_slow(cluster, seen)
    flood = Flood([pid], zc.cast)

    async def in_a_task() -> None:
        await asyncio.create_task(flood.run())

    cluster.run_on(sender, in_a_task)
    assert flood.error is not None and (flood.error.dest, flood.error.node) == (pid, pid.node)
    assert FITTING_COUNT * 0.7 < waiting(cluster, pid) < FITTING_COUNT
    cluster.run_ms(6_000)
    assert seen == list(range(flood.count))
    cluster.run_on(sender, lambda: zc.cast(pid, payload(-1)))
    cluster.eventually(lambda: seen[-1] == -1, 100)


@from_both
def test_calls_without_a_timeout_are_refused_at_the_budget(cluster: Simulation, sender: str) -> None:
    pid = cluster.spawn("b", never_reads)

    async def request() -> None:
        await zc.call(pid, payload(0), timeout_s=None)

    async def serve_requests() -> int:
        tasks = []
        for _ in range(FITTING_COUNT):
            tasks.append(asyncio.create_task(request()))
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.01)
        for task in tasks:
            task.cancel()
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        return sum(isinstance(outcome, zc.Overloaded) and outcome.queue_length > 50 for outcome in outcomes)

    cluster.node("b").scheduler.mailbox_bytes_max = BUDGET_BYTES // 2
    refused = cluster.run_on(sender, serve_requests)
    assert waiting(cluster, pid) == FITTING_COUNT - refused < FITTING_COUNT * 0.9


def test_a_loop_that_never_awaits_is_refused_but_timers_and_signals_arrive(cluster: Simulation) -> None:
    async def traps() -> None:
        zc.trap_exits()
        await never_reads()

    pid = cluster.spawn("b", traps)
    flood = Flood([pid])

    def fill() -> None:
        while flood.error is None and flood.count < 2 * FITTING_COUNT:
            flood.send_one()
        zc.send_after(0.01, pid, "timer")

    def as_the_system() -> None:
        _core.never_pause()
        zc.send(pid, "system")
        assert not _core.is_paused()

    cluster.run_on("b", fill)
    cluster.run_ms(20)
    cluster.run_on("b", as_the_system)
    cluster.run_on("b", lambda: zc.exit(pid, "signal"))
    timer, system, signal = cluster.node("b").scheduler.messages_at(pid)[flood.count :]
    assert flood.count < FITTING_COUNT and (timer, system, signal.reason) == ("timer", "system", "signal")


@pytest.mark.parametrize("names", ["bb", "ab", "aba"])
def test_senders_in_a_circle_do_not_lock(cluster: Simulation, names: str) -> None:
    """Each fills the mailbox of the next before it reads its own, and then passes the messages round three times."""
    pids: list[zc.Pid] = []
    done = []
    count = FITTING_COUNT // 3

    async def member(index: int) -> None:
        await asyncio.sleep(0.01)
        following = pids[(index + 1) % len(pids)]
        await Flood([following]).run(count)
        for _ in range(3 * count):
            await zc.asend(following, await zc.receive())
            await asyncio.sleep(0.001)
        done.append(index)

    pids += [cluster.spawn(name, member, index) for index, name in enumerate(names)]
    cluster.eventually(lambda: len(done) == len(names), 30_000)


@from_both
def test_a_selective_receive_behind_a_full_mailbox_gets_its_message(cluster: Simulation, sender: str) -> None:
    found = []

    async def picky() -> None:
        found.append(await zc.receive(str))

    async def flood_first() -> None:
        await Flood([pid]).run(FITTING_COUNT * 2 // 3)
        zc.send(pid, "go")

    pid = cluster.spawn("b", picky)
    cluster.spawn(sender, flood_first)
    cluster.eventually(lambda: found == ["go"], 10_000)


@from_both
def test_a_selective_receive_that_finds_nothing_refuses_its_sender_soon(cluster: Simulation, sender: str) -> None:
    flood = Flood([cluster.spawn("b", zc.receive, str)])
    cluster.spawn(sender, flood.run)
    cluster.run_ms(6_000)
    assert flood.error is None
    cluster.eventually(lambda: flood.error is not None, 3_000)


@from_both
def test_a_pipeline_passes_the_pressure_to_its_source(cluster: Simulation, sender: str) -> None:
    seen: list[int] = []
    last = start_slow(cluster, seen)

    async def forward(dest: zc.Pid) -> None:
        while True:
            await zc.asend(dest, await zc.receive())

    middle = cluster.spawn(sender, forward, last)
    flood = Flood([cluster.spawn("b", forward, middle)])
    cluster.spawn(sender, flood.run, 500)
    assert most_waiting(cluster, 11_000, last, middle, *flood.dests) < FITTING_COUNT // 2
    assert seen == list(range(500))


@from_both
def test_a_task_that_floods_a_pipeline_gets_the_error_itself(cluster: Simulation, sender: str) -> None:
    seen: list[int] = []

    async def forward(dest: zc.Pid) -> None:
        while True:
            await zc.asend(dest, await zc.receive())

    middle = cluster.spawn("b", forward, start_slow(cluster, seen))
    flood = Flood([cluster.spawn(sender, forward, middle)])

    async def in_a_task() -> None:
        await asyncio.create_task(flood.run())

    cluster.run_on("a", in_a_task)
    assert flood.error is not None
    cluster.eventually(lambda: seen == list(range(flood.count)), 15_000)


def test_a_pause_ends_with_the_receiver_or_its_node(cluster: Simulation) -> None:
    for end in (lambda pid: cluster.run_on("b", lambda: zc.exit(pid, zc.Kill())), lambda _: cluster.stop("b")):
        pid = cluster.spawn("b", never_reads)
        flood = Flood([pid])
        cluster.spawn("a", flood.run, 150)
        cluster.run_ms(300)
        assert flood.count < 100
        end(pid)
        cluster.run_ms(300)
        assert flood.count == 150


@pytest.mark.parametrize("kind", ["small", "shared", "huge"])
def test_what_programs_queue_on_purpose_is_not_slowed(kind: str) -> None:
    shared = bytes(2**20)
    messages = {
        "small": (("item", number) for number in range(200_000)),
        "shared": ((number, shared) for number in range(5_000)),
        "huge": (bytes(size) for size in (MAILBOX_BYTES_MAX, 1)),
    }[kind]

    def send_all() -> bool:
        for message in messages:
            zc.send(pid, message)
        return _core.is_paused()

    with connected(MAILBOX_BYTES_MAX) as cluster:
        pid = cluster.spawn("b", never_reads)
        assert not cluster.run_on("b", send_all)


@from_both
@pytest.mark.parametrize(("mailboxes", "sixteenths"), [(1, 2), (1, 5), (20, 2)])
def test_huge_messages_count_in_full(cluster: Simulation, sender: str, mailboxes: int, sixteenths: int) -> None:
    pids = [cluster.spawn("b", never_reads) for _ in range(mailboxes)]

    async def flood() -> None:
        for number in range(40):
            zc.send(pids[number % mailboxes], bytes(sixteenths * BUDGET_BYTES // 16))
            await asyncio.sleep(0.2)

    async def until_refused() -> None:
        with pytest.raises(zc.MailboxOverloaded):
            await asyncio.create_task(flood())

    cluster.run_on(sender, until_refused)
    assert 12 <= waiting(cluster, *pids) * sixteenths <= 22


@from_both
def test_a_slow_server_paces_a_sender_of_huge_messages(cluster: Simulation, sender: str) -> None:
    seen: list[int] = []
    pid = start_slow(cluster, seen, each_s=0.4)

    async def flood() -> None:
        for number in range(12):
            zc.cast(pid, (number, bytes(BUDGET_BYTES // 5)))
            await asyncio.sleep(0.1)

    cluster.spawn(sender, flood)
    assert most_waiting(cluster, 7_000, pid) <= 4
    assert seen == list(range(12))
    assert cluster.node("b").scheduler.mailbox_bytes(pid) == 0


@from_both
def test_one_message_above_the_budget_closes_no_mailbox(cluster: Simulation, sender: str) -> None:
    pid = cluster.spawn("b", never_reads)

    async def send_all() -> None:
        for size_bytes in (1, BUDGET_BYTES * 8 // 7, PAYLOAD_BYTES, 1):
            zc.send(pid, bytes(size_bytes))
            await asyncio.sleep(1)

    cluster.run_on(sender, send_all)
    assert waiting(cluster, pid) == 4


def test_references_to_a_huge_state_close_no_mailbox(cluster: Simulation) -> None:
    cluster.node("b").scheduler.copy_messages = False
    state = bytes(4 * BUDGET_BYTES)
    pids = [cluster.spawn("b", never_reads) for _ in range(2)]
    cluster.run_on("b", lambda: [zc.send(pid, (number, state)) for number in range(4) for pid in pids])
    assert waiting(cluster, *pids) == 8


@from_both
def test_large_messages_are_noticed_after_many_small_ones(cluster: Simulation, sender: str) -> None:
    """The small ones make the samples rare, and the ring of the mailbox large."""
    seen: list[int] = []

    async def reads_small() -> None:
        while await zc.receive() == "small":
            seen.append(0)
        await never_reads()

    async def flood() -> None:
        for _ in range(100):
            for _ in range(200):
                zc.send(pid, "small")
            await asyncio.sleep(0.02)
        with suppress(zc.MailboxOverloaded):
            for _ in range(64):
                zc.send(pid, bytes(BUDGET_BYTES // 20))
                await asyncio.sleep(0.05)

    pid = cluster.spawn("b", reads_small)
    cluster.run_on(sender, lambda: asyncio.wait_for(asyncio.create_task(flood()), None))
    assert len(seen) == 20_000 and waiting(cluster, pid) < 20


def test_a_remote_loop_that_never_awaits_is_refused_after_a_million_messages(cluster: Simulation) -> None:
    pid = cluster.spawn("b", never_reads)

    def burst() -> int:
        with pytest.raises(zc.LinkBusy, match="messages wait"):
            for count in range(2 * UNACKED_MESSAGES_MAX):
                zc.cast(pid, count)
        return count

    cluster.run_on("a", lambda: zc.send(pid, "connects"))
    cluster.run_ms(1_000)
    assert 1_000_000 < cluster.run_on("a", burst) <= UNACKED_MESSAGES_MAX


def test_many_remote_calls_without_a_timeout_do_not_keep_their_requests(cluster: Simulation) -> None:
    pid = start_slow(cluster, [])
    request = bytes(PAYLOAD_BYTES)

    async def call_all() -> int:
        before = sys.getrefcount(request)
        calls = [zc.call(pid, request, timeout_s=None) for _ in range(100)]
        kept = sys.getrefcount(request) - before
        assert await asyncio.gather(*calls) == [request] * 100
        return kept

    assert cluster.run_on("a", call_all) < 20


class Splitter(zc.GenServer):
    """Casts as many payloads as each request says."""

    def init(self, receiver: zc.Pid) -> None:
        self.receiver = receiver
        zc.trap_exits()

    def handle_cast(self, request: Any) -> None:
        for number in range(request):
            zc.cast(self.receiver, payload(number))


@pytest.mark.parametrize("by_parent", [False, True])
def test_a_server_that_is_asked_to_stop_is_not_paused(cluster: Simulation, by_parent: bool) -> None:
    pid = cluster.spawn("b", never_reads)

    async def stop_with_work() -> None:
        zc.trap_exits()
        splitter = (await Splitter.start_link(pid)).pid
        for count in (FITTING_COUNT // 2, *[1] * 20):
            zc.cast(splitter, count)
        await asyncio.sleep(0.1)
        assert waiting(cluster, splitter) == 20
        if by_parent:
            zc.exit(splitter, zc.Shutdown())
        else:
            await zc.stop(splitter, timeout_s=0.5)
        await zc.receive(zc.Exit, timeout_s=0.5)

    cluster.run_on("b", stop_with_work)
    assert waiting(cluster, pid) == FITTING_COUNT // 2 + 20


def test_a_server_that_sends_bursts_is_paused_until_the_next_one_fits(cluster: Simulation) -> None:
    seen: list[int] = []
    pid, count = start_slow(cluster, seen), FITTING_COUNT * 5 // 8

    async def split() -> None:
        splitter = (await Splitter.start(pid)).pid
        for _ in range(4):
            zc.cast(splitter, count)

    cluster.run_on("b", split)
    cluster.eventually(lambda: len(seen) == 4 * count, 20_000)


def test_a_mailbox_that_timers_overfill_closes_no_other(cluster: Simulation) -> None:
    seen: list[int] = []
    pid, other = cluster.spawn("b", never_reads), start_slow(cluster, seen)
    cluster.run_on("b", lambda: [zc.send_after(0.001 * each, pid, payload(each)) for each in range(2 * FITTING_COUNT)])
    cluster.run_ms(1_000)
    cluster.run_on("b", lambda: [zc.cast(other, payload(number)) for number in range(5)])
    cluster.eventually(lambda: len(seen) == 5, 1_000)
    assert cluster.node("b").scheduler.mailboxes_bytes > 1.5 * BUDGET_BYTES


def test_one_gather_above_the_budget_is_answered_by_an_idle_server(cluster: Simulation) -> None:
    pid = start_slow(cluster, [])

    async def call_all() -> list[Any]:
        return await asyncio.gather(*(zc.call(pid, payload(number)) for number in range(2 * FITTING_COUNT)))

    assert [number for number, _ in cluster.run_on("b", call_all)] == list(range(2 * FITTING_COUNT))


@from_both
def test_a_call_to_a_full_mailbox_fails_when_it_is_awaited(cluster: Simulation, sender: str) -> None:
    pid = cluster.spawn("b", never_reads)

    async def call_all() -> list[Any]:
        await asyncio.create_task(Flood([pid]).run())
        return await asyncio.gather(*(zc.call(pid, payload(number)) for number in range(3)), return_exceptions=True)

    assert [type(outcome) for outcome in cluster.run_on(sender, call_all)] == [zc.Overloaded] * 3


@from_both
def test_a_call_does_not_pause_its_caller_where_a_send_does(cluster: Simulation, sender: str) -> None:
    """The mailbox is above its threshold, or for the other node the connection."""
    pid = cluster.spawn("b", never_reads)

    def pauses() -> tuple[bool, bool]:
        zc.call(pid, payload(0)).cancel()
        by_call = _core.is_paused()
        zc.send(pid, payload(1))
        return by_call, _core.is_paused()

    if sender == "a":
        cluster.block("b")
    cluster.at(sender, lambda: [zc.send(pid, payload(number)) for number in range(FITTING_COUNT // 2)])
    assert cluster.run_on(sender, pauses) == (False, True)


def test_a_message_that_a_handler_has_taken_counts_no_longer(cluster: Simulation) -> None:
    seen: list[int] = []
    pid = start_slow(cluster, seen, each_s=1)
    scheduler = cluster.node("b").scheduler
    cluster.at("b", lambda: [zc.cast(pid, payload(number)) for number in range(20)])
    cluster.run_ms(500)
    assert scheduler.mailbox_bytes(pid) > 0
    cluster.run_ms(19_000)
    assert (len(seen), scheduler.mailbox_bytes(pid)) == (19, 0)


def test_mailboxes_that_have_drained_without_pressure_count_no_longer(cluster: Simulation) -> None:
    seen: list[int] = []
    pids = [start_slow(cluster, seen) for _ in range(10)]
    cluster.run_on("b", lambda: [zc.cast(pid, payload(number)) for number in range(5) for pid in pids])
    cluster.eventually(lambda: len(seen) == 50, 1_000)
    assert cluster.node("b").scheduler.mailboxes_bytes == 0


def test_a_broadcast_counts_for_the_receiver_that_keeps_it(cluster: Simulation) -> None:
    async def reads() -> None:
        while True:
            await zc.receive()

    pids = [cluster.spawn("b", never_reads), *(cluster.spawn("b", reads) for _ in range(50))]
    scheduler = cluster.node("b").scheduler

    async def publish() -> None:
        for number in range(FITTING_COUNT):
            message = payload(number)
            for pid in reversed(pids):
                scheduler.deliver_unpaused(pid, message)
            assert not _core.is_paused()
            await asyncio.sleep(0.001)

    cluster.run_on("b", publish)
    assert waiting(cluster, *pids) == FITTING_COUNT
    assert 0.7 < scheduler.mailbox_bytes(pids[0]) / BUDGET_BYTES <= scheduler.mailboxes_bytes / BUDGET_BYTES < 1.2


def test_pauses_and_refusals_are_reported(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    reports = set()
    hooks = cluster.node("b").scheduler.hooks
    monkeypatch.setattr(hooks, "on_overload", lambda reason, subject, count: reports.add((reason, subject)))
    pid = cluster.spawn("b", never_reads)

    def fill() -> None:
        with suppress(zc.MailboxOverloaded):
            for number in range(FITTING_COUNT):
                zc.send(pid, payload(number))

    cluster.run_on("b", fill)
    assert reports == {("sender_paused", "never_reads"), ("send_refused", "never_reads")}
