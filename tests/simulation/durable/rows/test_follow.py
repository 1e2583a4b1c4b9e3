"""``follow`` on nodes without faults: a and b run the workers, c only has the store, and d has not even that."""

import asyncio
import copy
import json
from collections.abc import AsyncIterator, Iterator
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.follow import follower, publisher
from zmqcluster.durable.workers.follow.follower import CHECK_S, FOLLOWERS
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KIND = "test followed chats"
PROMPT_MS = 100  # far less than the periodic check
CHECK_MS = CHECK_S * 1000 + PROMPT_MS


class Chat(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 1.0
    turns: zc.Log[Any]
    notes: zc.Log[str]

    @zc.call
    def say(self, *items: Any, keep: int | None = None) -> int:
        self.turns.extend(items)
        if keep is not None:
            self.turns.trim(keep=keep)
        return self.turns.end - 1

    @zc.call
    def note(self, text: str) -> None:
        self.notes.append(text)

    @zc.call
    def fail(self) -> None:
        self.turns.append("taken back")
        raise RuntimeError("after the append")

    @zc.call(raises=zc.UsageError)
    def follow_itself(self) -> None:
        self.turns.follow()


chats = zc.Workers(Chat)


class CountingStore(MemoryStore):
    def __init__(self) -> None:
        super().__init__(delay_s=0.002)
        self.loads_count = self.reads_count = 0

    async def load(self, keys: list[Key]) -> Any:
        self.loads_count += keys[0].kind == KIND
        return await super().load(keys)

    async def read_rows(self, ranges: list[Any]) -> Any:
        self.reads_count += len(ranges)
        return await super().read_rows(ranges)


async def host() -> None:
    await zc.Supervisor.start_link([chats])
    await zc.forever()


class Cluster(Simulation):
    store: Any

    def say(self, *items: Any, key: str = "k", keep: int | None = None) -> int:
        return self.run_on("a", lambda: chats[key].say(*items, keep=keep))

    def follow(self, name: str, after: Any = None, key: str = "k") -> Seen:
        seen = Seen()
        seen.pid = self.spawn(name, seen.read, chats[key].turns.follow(after))
        return seen

    def followed(self) -> list[Key]:
        return [
            key for name in "ab" if name in self.running for key in self.at(name, lambda: current_writer().followed)
        ]

    def has_follower(self, name: str) -> bool:
        return FOLLOWERS[KIND] in self.node(name).scheduler.node_local


class Seen(list[Any]):
    pid: zc.Pid
    last: zc.Position
    error: Exception | None = None

    async def read(self, reader: AsyncIterator[tuple[zc.Position, Any]]) -> None:
        try:
            async for self.last, item in reader:
                self.append(item)
        except zc.ClusterError as error:
            self.error = error


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(1, 4, store=CountingStore()) as simulation:
        for name in simulation.names:
            simulation.start(name, host if name in "ab" else zc.forever)
        simulation.node("d").store = None
        simulation.run_ms(500)
        yield simulation


def test_old_items_then_new_ones_reach_every_kind_of_node(cluster: Cluster) -> None:
    old = list(range(600))
    cluster.say(*old)
    readers = [cluster.follow(name) for name in "abcd"]
    cluster.eventually(lambda: readers == [old] * 4, PROMPT_MS, step_ms=10)
    cluster.run_on("a", lambda: chats["k"].note("of another log"))
    cluster.say("x", "y")
    cluster.eventually(lambda: readers == [[*old, "x", "y"]] * 4, PROMPT_MS, step_ms=10)
    assert [each.last for each in readers] == [601] * 4 and len({str(each.last) for each in readers}) == 1


def test_nodes_without_a_store_do_not_wait_for_each_others_reads(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_pages = publisher.read_pages

    async def hang_at_one_log(kind: str, wanted: list[Any]) -> Any:
        if wanted[0][0][0] == "hangs":
            await zc.forever()
        return await read_pages(kind, wanted)

    monkeypatch.setattr(publisher, "read_pages", hang_at_one_log)
    cluster.stop("b")
    cluster.node("c").store = None
    cluster.say("x")
    cluster.follow("c", key="hangs")
    cluster.run_ms(PROMPT_MS)
    reader = cluster.follow("d")
    cluster.eventually(lambda: reader == ["x"], PROMPT_MS, step_ms=10)


def test_reader_starts_no_worker_keeps_none_awake_and_hears_of_a_later_one(cluster: Cluster) -> None:
    seen = cluster.follow("d")
    cluster.run_ms(CHECK_MS)
    for count in (1, 2):
        assert not cluster.pids_by_id(Chat, repr)
        cluster.say("x")
        cluster.eventually(lambda count=count: len(seen) == count, PROMPT_MS, step_ms=10)
        cluster.run_ms(2 * CHECK_MS)


def test_readers_share_reads_and_pushed_items_need_none(cluster: Cluster) -> None:
    cluster.say([0])
    readers = [Seen() for _ in range(100)]
    cluster.spawn("c", lambda: asyncio.gather(*(each.read(chats["k"].turns.follow()) for each in readers)))
    cluster.run_ms(PROMPT_MS)
    cluster.say([1])
    cluster.run_ms(PROMPT_MS)
    reads_count = cluster.store.reads_count
    for number in range(2, 20):
        cluster.say([number])
    cluster.run_ms(PROMPT_MS)
    assert readers == [[[number] for number in range(20)]] * 100 and readers[0][-1] is not readers[1][-1]
    assert cluster.store.reads_count == reads_count <= 4


def test_item_is_pushed_once_to_a_node_however_many_readers_it_has(cluster: Cluster) -> None:
    def sent_to_readers() -> int:
        return sum(cluster.node(name).scheduler.connection_to(cluster.full_name("c")).sent_count for name in "ab")

    cluster.say("first")
    readers = [cluster.follow("c") for _ in range(5)]
    cluster.run_ms(PROMPT_MS)
    before = sent_to_readers()
    cluster.say("second")
    cluster.run_ms(PROMPT_MS)
    assert readers == [["first", "second"]] * 5 and sent_to_readers() - before == 1


def test_one_request_checks_all_quiet_logs(cluster: Cluster) -> None:
    for number in range(20):
        cluster.say("x", key=f"k{number}")
        cluster.follow("c", key=f"k{number}")
    cluster.run_ms(CHECK_MS)
    store = cluster.store
    store.loads_count = store.reads_count = 0
    cluster.run_ms(2 * CHECK_S * 1000)
    assert (store.loads_count, store.reads_count) == (2, 0)


def test_reader_resumes_after_a_position_its_text_or_a_number(cluster: Cluster) -> None:
    cluster.say("a", "b")
    first = cluster.follow("c")
    cluster.run_ms(PROMPT_MS)
    position = first.last
    cluster.say("c")
    resumed = [cluster.follow("d", after) for after in (position, f"{position}", copy.deepcopy(position), 1, "1")]
    whole = [cluster.follow("d", after) for after in (None, "", -1, "-1")]
    cluster.run_ms(PROMPT_MS)
    assert resumed == [["c"]] * 5 and whole == [["a", "b", "c"]] * 4 and json.dumps(position) == "1"


GARBAGE = ["x", " 1", "1\n", "1.0", "-2", "1-", "1-abc", "٣", "9" * 5_000, f"-1-{'0' * 24}", -2, 2**63, 1.0, True, b"1"]


def test_garbage_is_refused_before_the_iteration() -> None:
    for after in (*GARBAGE, 10**5_000):
        with pytest.raises(zc.BadPosition, match="is not a position") as caught:
            chats["k"].turns.follow(after)
        assert len(str(caught.value)) < 200


def test_mistakes_are_explained(cluster: Cluster) -> None:
    with pytest.raises(zc.UsageError, match=r"workers\[key\].turns.follow"):
        cluster.run_on("a", lambda: chats["k"].follow_itself())
    with pytest.raises(zc.UsageError, match="follow"):
        aiter(chats["k"].turns)
    with pytest.raises(zc.UsageError, match="async for"):
        list(chats["k"].turns.follow())
    with pytest.raises(AttributeError, match="use append in a handler"):
        chats["k"].turns.append("x")


@pytest.mark.usefixtures("quiet")
def test_item_of_a_crashed_handler_is_never_seen(cluster: Cluster) -> None:
    seen = cluster.follow("c")
    cluster.say("a")
    with pytest.raises(zc.ServerExited):
        cluster.run_on("a", lambda: chats["k"].fail())
    cluster.say("b")
    cluster.run_ms(PROMPT_MS)
    assert seen == ["a", "b"]


def test_reader_behind_the_trimmed_start_is_told(cluster: Cluster) -> None:
    cluster.say(*"abcde", keep=2)
    behind, at_start, new = cluster.follow("d", 1), cluster.follow("d", 2), cluster.follow("d")
    cluster.run_ms(PROMPT_MS)
    assert isinstance(behind.error, zc.LogTrimmed) and (behind.error.after, behind.error.start) == (1, 3)
    assert at_start == new == ["d", "e"]
    cluster.say(*"fgh", keep=1)
    cluster.run_ms(PROMPT_MS)
    assert isinstance(new.error, zc.LogTrimmed) and new == ["d", "e"]


@pytest.mark.parametrize("later_items", ["", "ab", "abcd"])
def test_position_of_a_forgotten_life_is_refused(cluster: Cluster, later_items: str) -> None:
    cluster.say(*"ab")
    waiting = cluster.follow("c")
    cluster.run_ms(PROMPT_MS)
    cluster.run_on("a", lambda: zc.forget(KIND, "k"))
    if later_items:
        cluster.say(*later_items)
    resumed, new = cluster.follow("c", str(waiting.last)), cluster.follow("c")
    cluster.run_ms(PROMPT_MS if later_items else CHECK_MS)
    assert isinstance(waiting.error, zc.LogReplaced) and isinstance(resumed.error, zc.LogReplaced)
    assert (waiting, resumed, new, new.error) == (["a", "b"], [], list(later_items), None)


def test_position_beyond_the_end_or_of_another_log_is_refused(cluster: Cluster) -> None:
    cluster.say("a")
    cluster.say("a", key="other")
    other = cluster.follow("c", key="other")
    cluster.run_ms(PROMPT_MS)
    readers = [cluster.follow("c", 1), cluster.follow("c", other.last)]
    cluster.run_ms(PROMPT_MS)
    assert [type(each.error) for each in readers] == [zc.LogReplaced] * 2


def test_store_that_goes_back_in_time_is_noticed_by_the_item(cluster: Cluster) -> None:
    store = cluster.store
    cluster.say("a")
    backup = copy.deepcopy((store.rows, store.row_table))
    seen = cluster.follow("c")
    cluster.say("lost")
    cluster.run_ms(2 * CHECK_MS)
    store.rows, store.row_table = backup
    cluster.say("b")
    cluster.say("c")
    cluster.run_ms(PROMPT_MS)
    assert seen == ["a", "lost"] and isinstance(seen.error, zc.LogReplaced)


def test_missing_rows_are_an_error_not_a_gap(cluster: Cluster) -> None:
    empty = copy.deepcopy(cluster.store.row_table)
    cluster.say("a")
    cluster.store.row_table = empty
    seen = cluster.follow("d")
    cluster.run_ms(PROMPT_MS)
    assert isinstance(seen.error, zc.DecodeError) and "lacks the item 0" in str(seen.error)


def test_stalled_reader_keeps_little_and_catches_up(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower, "PUSHED_BYTES_MAX", 1_000_000)
    stalled, quick = chats["k"].turns.follow(), cluster.follow("d")
    cluster.say("first")
    assert cluster.run_on("d", lambda: anext(stalled)) == (0, "first")
    items = [bytes([number]) * (1024 * 1024 - 5 if number % 5 == 0 else 400_000) for number in range(12)]
    for item in items:
        cluster.say(item)
        feed = cluster.node("d").scheduler.node_local[FOLLOWERS[KIND]].feeds["k", "turns"]
        assert sum(map(len, feed._values)) <= 1_000_000
    cluster.eventually(lambda: len(quick) == 13, 1_000)
    late = Seen()
    cluster.spawn("d", late.read, stalled)
    cluster.eventually(lambda: len(late) == 12, 1_000)
    assert late == quick[1:] == items


def test_timeout_of_a_read_loses_nothing(cluster: Cluster) -> None:
    reader, seen = chats["k"].turns.follow(), []

    async def read_impatiently() -> None:
        while len(seen) < 3:
            try:
                seen.append(await asyncio.wait_for(anext(reader), 0.001))
            except TimeoutError:
                continue

    cluster.spawn("d", read_impatiently)
    for item in "abc":
        cluster.say(item)
    cluster.eventually(lambda: seen == [(0, "a"), (1, "b"), (2, "c")], PROMPT_MS)


@pytest.mark.parametrize("end", ["break", "cancel", "aclose", "kill", "crash"])
def test_nothing_is_left_behind(cluster: Cluster, end: str) -> None:
    cluster.say("a")
    reader, kept = chats["k"].turns.follow(), cluster.follow("c", key="other")
    processes_count = cluster.node("d").scheduler.process_count

    async def read() -> None:
        async for _ in reader:
            if end == "break":
                break

    ended = cluster.at(
        "d", lambda: zc.spawn(read) if end == "kill" else asyncio.ensure_future(read(), loop=cluster.loop)
    )
    cluster.run_ms(PROMPT_MS)
    assert cluster.followed().count(Key(KIND, "k")) == 2
    if end == "crash":
        cluster.crash("d")
    elif end == "aclose":
        cluster.run_on("d", reader.aclose)
    elif end != "break":
        cluster.run_on("d", lambda: zc.exit(ended, "kill") if end == "kill" else ended.cancel())
    cluster.run_ms(2 * CHECK_MS)
    assert cluster.followed() == [Key(KIND, "other")] * 2
    assert end == "crash" or cluster.node("d").scheduler.process_count == processes_count
    cluster.run_on("c", lambda: zc.exit(kept.pid, "kill"))
    cluster.run_ms(2 * CHECK_MS)
    assert not cluster.followed() and not cluster.has_follower("c")


def test_lost_push_is_made_up_for_sooner_after_a_node_down(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publisher.LogPublisher, "_on_commit", lambda *_: None)
    seen = cluster.follow("d")
    cluster.run_ms(PROMPT_MS)
    cluster.say("a")
    cluster.eventually(lambda: seen == ["a"], CHECK_MS)
    cluster.say("b")
    cluster.crash("b")
    cluster.eventually(lambda: seen == ["a", "b"], 1_000)


def test_hosts_that_start_later_push_too(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    for name in "ab":
        cluster.stop(name)
    readers = [cluster.follow("c"), cluster.follow("d")]
    cluster.run_ms(2 * CHECK_MS)
    assert caplog.text.count("no node that runs these Workers answers") == 1
    cluster.restart("a")
    cluster.run_ms(1_000)
    for count in range(1, 4):
        cluster.say("x")
        cluster.eventually(lambda count=count: readers == [["x"] * count] * 2, PROMPT_MS, step_ms=10)
