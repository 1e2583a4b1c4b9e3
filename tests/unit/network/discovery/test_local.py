"""The entries of nodes in the run directory: found, listed, removed after a kill; a name is used once."""

import asyncio
import errno
import fcntl
import json
import logging
import os
import shutil
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.node_process import free_port
from tests.support.running import run_real
from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery import node_entries
from zmqcluster.network.discovery.discovery import Address
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.node_entries import PATTERN_LENGTH_MAX, PATTERNS_MAX, NodeEntries
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.transport import node_entry
from zmqcluster.network.transport.name_lock import KEEP_S, NameLock
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import (
    FRAMES_SUFFIX,
    GOSSIP_SUFFIX,
    LOCK_SUFFIX,
    OTHER_USERS,
    RunDirectories,
    socket_path,
)
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.runtime.broadcasts.promises import Owed
from zmqcluster.runtime.current_node import joined
from zmqcluster.testing.virtual_loop import VirtualLoop

A, B = "a@127.0.0.1", "b@127.0.0.1:7102"


@dataclass
class Host:
    name: str | None
    incarnation: int = 5
    endpoints: tuple[str, ...] = ("ipc:///x", "tcp://127.0.0.1:7101")
    keyring: Keyring | None = None


def announced(run_dir: Path, name: str = A) -> NodeEntries:
    strategy = NodeEntries(run_dir)
    asyncio.run(strategy.announce(Host(name)))
    return strategy


def find(strategy: NodeEntries) -> list[Address]:
    return list(asyncio.run(strategy.find()))


def kill(run_dir: Path, strategy: NodeEntries) -> None:
    """Leave what kill -9 leaves: the entry and the lock file, which no process holds."""
    assert strategy._locks is not None
    for lock in strategy._locks._locks.values():
        lock._close_in_child()


def test_announced_node_then_found_with_its_endpoints_and_incarnation(tmp_path: Path) -> None:
    one, other = announced(tmp_path, A), announced(tmp_path, B)
    endpoints = Host(A).endpoints
    assert find(one) == find(other) == [Address(NodeName(A), endpoints, 5), Address(NodeName(B), endpoints, 5)]


def test_withdrawn_node_then_not_found_and_no_file_left(tmp_path: Path) -> None:
    strategy = announced(tmp_path)
    asyncio.run(strategy.withdraw())
    asyncio.run(strategy.withdraw())
    assert find(strategy) == [] and list((tmp_path / "nodes").iterdir()) == []


def test_same_name_twice_then_name_in_use_and_the_first_stays(tmp_path: Path) -> None:
    first = announced(tmp_path)
    with pytest.raises(NameInUse, match=A):
        announced(tmp_path)
    assert len(find(first)) == 1


def test_killed_node_then_its_entry_is_removed_and_its_name_is_free(tmp_path: Path) -> None:
    observer, dead = announced(tmp_path, B), announced(tmp_path, A)
    kill(tmp_path, dead)
    assert [(entry.name, entry.is_alive) for entry in list_entries(RunDirectories(tmp_path))] == [(A, False), (B, True)]
    assert [address.node for address in find(observer)] == [B]
    assert [entry.name for entry in list_entries(RunDirectories(tmp_path))] == [B]
    assert len(find(announced(tmp_path, A))) == 2


@pytest.mark.parametrize("runs_again", [False, True])
def test_killed_node_then_its_sockets_are_removed_unless_it_runs_again(runs_again: bool, tmp_path: Path) -> None:
    """Otherwise the sockets of killed nodes pile up on a host where each node has a new name."""
    observer, dead = announced(tmp_path, B), announced(tmp_path, A)
    left = [socket_path(tmp_path, A, suffix) for suffix in (FRAMES_SUFFIX, GOSSIP_SUFFIX, LOCK_SUFFIX)]
    for path in left:
        path.touch()
    again = NameLock(tmp_path, A)
    if runs_again:  # its transport is open, and its entry is not written yet
        again.acquire()
    kill(tmp_path, dead)
    find(observer)
    assert [path.exists() for path in left] == [runs_again] * 3
    again.release()


def test_lock_held_for_a_moment_then_announce_waits_for_it(tmp_path: Path) -> None:
    (tmp_path / "nodes").mkdir(mode=0o700)
    probe = NameLock(tmp_path / "nodes", A)
    probe.acquire()
    strategy = NodeEntries(tmp_path)

    async def announce() -> None:
        asyncio.get_running_loop().call_later(0.03, probe.release)
        await strategy.announce(Host(A))

    asyncio.run(announce())
    assert len(find(strategy)) == 1


def test_no_descriptors_left_then_a_node_with_an_entry_counts_as_running(tmp_path: Path) -> None:
    entries = announced(tmp_path, A)
    announced(tmp_path, B)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "open", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
        assert entries.is_running(B)
        assert not entries.is_running("elsewhere@192.0.2.1")


def test_no_descriptors_left_then_the_search_of_a_close_warns(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    entries = announced(tmp_path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "glob", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
        assert entries.sought_nodes(skipped=()) == []
    assert "cannot list the programs of this host" in caplog.text


def test_no_descriptors_left_for_an_entry_then_the_look_fails(tmp_path: Path) -> None:
    entries = announced(tmp_path, A)
    announced(tmp_path, B)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node_entry, "open", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")), raising=False)
        with pytest.raises(OSError, match="Too many"):
            entries.read_needs()


@pytest.mark.parametrize(("lag_ms", "is_suspended"), [(node_entries.SUSPENDED_MS, False), (node_entries.HUNG_MS, True)])
def test_unknown_process_status_then_busy_until_hung(tmp_path: Path, lag_ms: int, is_suspended: bool) -> None:
    entries = announced(tmp_path, A)
    announced(tmp_path, B)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node_entries, "process_status", lambda _: None)
        patch.setattr(node_entries, "read_loop_lag_ms", lambda *_: lag_ms)
        assert entries.is_suspended(B) == is_suspended


def test_list_entries_then_all_fields_of_the_node(tmp_path: Path) -> None:
    announced(tmp_path)
    assert list_entries(RunDirectories(tmp_path)) == [NodeEntry(A, 5, os.getpid(), Host(A).endpoints, is_alive=True)]


def test_node_that_does_not_join_then_listed_and_not_found(tmp_path: Path) -> None:
    seeking, listed = announced(tmp_path, B), NodeEntries(tmp_path, joins=False)
    asyncio.run(listed.announce(Host(A)))
    assert [(entry.name, entry.joins) for entry in list_entries(RunDirectories(tmp_path))] == [(A, False), (B, True)]
    assert [address.node for address in find(seeking)] == [B]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{",
        "[]",
        "{}",
        json.dumps({"name": B, "incarnation": 1, "pid": 1, "endpoints": []}),
        '{"name": 5}',
        '{"name": "x@127.0.0.1", "incarnation": 1e999}',
        pytest.param("[" * 60_000, id="deeply nested"),
    ],
)
def test_malformed_entry_then_ignored(text: str, tmp_path: Path) -> None:
    strategy = announced(tmp_path)
    (tmp_path / "nodes" / "x@127.0.0.1.json").write_text(text)
    assert [address.node for address in find(strategy)] == [A]


def test_directory_that_others_may_write_then_config_error(tmp_path: Path) -> None:
    (tmp_path / "nodes").mkdir()
    (tmp_path / "nodes").chmod(0o777)
    with pytest.raises(ConfigError, match="chmod 700"):
        list_entries(RunDirectories(tmp_path))


def test_directory_of_entries_then_readable_by_its_owner_only(tmp_path: Path) -> None:
    announced(tmp_path)
    assert (tmp_path / "nodes").stat().st_mode & 0o077 == 0


def test_removed_entry_is_rewritten_and_its_name_stays_taken(loop: VirtualLoop, tmp_path: Path) -> None:
    async def scenario() -> None:
        strategy, host = NodeEntries(tmp_path), Host(A)
        await strategy.announce(host)
        shutil.rmtree(tmp_path / "nodes")
        assert list_entries(RunDirectories(tmp_path)) == []
        await asyncio.sleep(2 * KEEP_S)
        assert [entry.name for entry in list_entries(RunDirectories(tmp_path))] == [A]
        with pytest.raises(NameInUse):
            await NodeEntries(tmp_path).announce(host)
        await strategy.withdraw()
        assert list((tmp_path / "nodes").iterdir()) == []

    loop.run(scenario())


def test_full_disk_then_named_once_and_the_entry_written_when_there_is_room(
    loop: VirtualLoop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    async def scenario() -> None:
        strategy = NodeEntries(tmp_path)
        await strategy.announce(Host(A))
        (tmp_path / "nodes" / f"{A}.json").unlink()
        with monkeypatch.context() as patch:
            patch.setattr(node_entries, "write_private", full)
            await asyncio.sleep(5 * KEEP_S)
        await asyncio.sleep(2 * KEEP_S)
        assert [entry.name for entry in list_entries(RunDirectories(tmp_path))] == [A]
        await strategy.withdraw()

    loop.run(scenario())
    assert [record.getMessage() for record in caplog.records] == [
        f"{A} has no entry where others may look: run directory {tmp_path}/nodes: No space left on device"
        "; ZMQCLUSTER_RUN_DIR can name another directory"
    ]


def test_nobody_found_then_the_directory_is_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "zmqcluster")

    async def main() -> str:
        with pytest.raises(TimeoutError) as raised:
            await joined(1, 0.1)
        return str(raised.value)

    error = run_real(main, name=f"a@127.0.0.1:{free_port()}", topologies=[Local(tmp_path)])
    told = f"no other node has an entry in {tmp_path}; {OTHER_USERS}"
    assert error == f"0 of 1 nodes joined within 0.1 s; {told}"
    assert told in caplog.text


def test_local_then_a_node_may_use_any_free_port(tmp_path: Path) -> None:
    assert Local(tmp_path).any_port


def test_lock_of_an_announced_node_then_held_in_the_kernel(tmp_path: Path) -> None:
    strategy = announced(tmp_path)
    path = next((tmp_path / "nodes").glob("*.lock"))
    with path.open() as file, pytest.raises(BlockingIOError):
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    asyncio.run(strategy.withdraw())


def test_entry_of_a_connected_node_is_read_again_only_after_its_session(tmp_path: Path) -> None:
    other, local = announced(tmp_path, B), Local(tmp_path)
    local._on_event(NodeUp(B))
    (address,) = asyncio.run(local.find())
    kill(tmp_path, other)
    assert list(asyncio.run(local.find())) == [address]
    local._on_event(NodeDown(B, "connection_closed"))
    assert list(asyncio.run(local.find())) == []


def test_directory_is_read_rarely_only_while_all_known_nodes_are_connected(loop: VirtualLoop, tmp_path: Path) -> None:
    local = Local(tmp_path)
    other = NodeEntries(tmp_path)

    async def pause_s() -> float:
        await local._find()
        began_s = loop.time()
        await local.wait()
        return round(loop.time() - began_s, 1)

    async def main() -> None:
        await local.announce(Host(A))
        assert await pause_s() == 60.5  # alone
        await other.announce(Host(B))
        assert await pause_s() == 0.5  # B is missing
        local._on_event(NodeUp(B))
        assert await pause_s() == 0.5
        assert await pause_s() == 60.5
        loop.call_later(2, local._on_event, NodeDown(B, "disconnect"))
        assert await pause_s() == 2.5
        assert await pause_s() == 0.5
        await other.withdraw()
        await local.withdraw()

    loop.run_until_complete(main())


def test_node_that_has_started_in_a_cleaned_directory_is_found_soon(loop: VirtualLoop, tmp_path: Path) -> None:
    """The newcomer finds no entry, so it dials nobody."""
    local, newcomer = Local(tmp_path), NodeEntries(tmp_path)

    async def main() -> None:
        await local.announce(Host(A))
        os.utime(tmp_path / "nodes", (0, 0))  # in virtual time, the steps below may share a tick of the file system
        await local._find()
        shutil.rmtree(tmp_path / "nodes")
        await newcomer.announce(Host(B))
        async with asyncio.timeout(KEEP_S + local.interval_s + 0.01):
            await local.wait()
        assert [each.node for each in await local.find()] == [A, B]
        await newcomer.withdraw()
        await local.withdraw()

    loop.run_until_complete(main())


def test_entry_of_a_bus_follows_a_change_of_its_cookie(loop: VirtualLoop, tmp_path: Path) -> None:
    old, new = Host(A, keyring=Keyring("old")), Host(B, keyring=Keyring("new"))
    rotated, started_later = NodeEntries(tmp_path, joins=False), NodeEntries(tmp_path, joins=False)
    loop.run(rotated.announce(old, "shop"))
    loop.run(started_later.announce(new, "shop"))
    assert [each.node for each in loop.run(started_later.find())] == [B]
    assert old.keyring is not None
    old.keyring.add("new")
    loop.run_ms(int(KEEP_S * 1000) + 1)
    assert [each.node for each in loop.run(started_later.find())] == [A, B]
    for entries in (rotated, started_later):
        loop.run(entries.withdraw())


# --- the subscriptions that an entry lists


def subscribed(run_dir: Path, patterns: list[str]) -> NodeEntries:
    host = Host(A)
    host.scheduler = Mock(node_local={}, routes={})
    entries = NodeEntries(run_dir)
    asyncio.run(entries.announce(host))
    for pattern in patterns:
        entries.announce_scope("shop", pattern)
    return entries


def may_want(entries: NodeEntries, topic: str | None, scope: str = "shop") -> bool:
    return entries.may_subscribe(A, Owed({scope: {topic: 0.0}}, (), ()))


@pytest.mark.parametrize(
    ("patterns", "topic", "expected"),
    [
        ([], "orders", False),
        (["frames"], "orders", False),
        (["frames", "orders"], "orders", True),
        (["orders.*.eu"], "orders.1.eu", True),
        (["orders.*.eu"], "orders.1.us", False),
        (["orders.>"], "orders", False),
        (["frames"], None, True),  # the publisher has too many topics to remember
        (["x" * (PATTERN_LENGTH_MAX + 1)], "orders", True),
        ([f"frames{number}" for number in range(PATTERNS_MAX)], "orders", False),
        ([f"frames{number}" for number in range(PATTERNS_MAX + 1)], "orders", True),
    ],
)
def test_entry_excuses_a_node_only_if_no_subscription_can_match(
    tmp_path: Path, patterns: list[str], topic: str | None, expected: bool
) -> None:
    entries = subscribed(tmp_path, patterns)
    assert may_want(entries, topic) == expected
    assert not may_want(entries, topic, scope="other")


def test_longest_patterns_fit_into_an_entry(tmp_path: Path) -> None:
    """JSON takes twelve bytes for each of these characters, and a longer entry would hide the node."""
    entries = subscribed(tmp_path, [chr(0x1F600 + number) * PATTERN_LENGTH_MAX for number in range(PATTERNS_MAX)])
    assert [each.node for each in find(entries)] == [A]


def test_subscription_that_could_not_be_written_is_written_later(tmp_path: Path, monkeypatch) -> None:
    entries = subscribed(tmp_path, ["frames"])
    with monkeypatch.context() as patch:
        patch.setattr(node_entries, "write_private", Mock(side_effect=OSError(errno.ENOSPC, "No space left")))
        entries.announce_scope("shop", "orders")
    entries._write(entries._entry, entries._locks)  # as in each second
    assert may_want(entries, "orders")
