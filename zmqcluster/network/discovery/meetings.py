"""``Meetings``: the Buses of one host connect on need. This drives protocol/dial_plan.py, which decides.

    a new need ──> write the entry ──> read the others ──> ``Local`` dials ──> their greetings end the wait

The first message on a topic waits meanwhile, because a queue group and ``replay_s=0`` get no replay. So two programs
that meet late have missed nothing of each other, unless one was overdue.

A publisher leaves a *loss note* for a subscriber whose message waits, or has left without that subscriber. The note
becomes a gap if its publisher ends.

    <run directory>/nodes/SUBSCRIBER.notes/PUBLISHER SCOPE_HASH      an empty file

A publisher removes its notes once it has met the subscriber, and no message waits. The other notes are removed with the
subscriber's entry.

Only the client of a Bus has meetings. On any other node, the functions of this module do nothing.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Collection, Container, Hashable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from typing import Protocol

from zmqcluster.core import Gap, Scheduler, hash64
from zmqcluster.errors import ConfigError, LinkBusy
from zmqcluster.network.discovery.protocol.dial_plan import PATIENCE_MS, DialPlan
from zmqcluster.network.discovery.protocol.needs import SEND, SHARE, NeedPath, Needs, path_of
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.discovery")

NOTES_SUFFIX = ".notes"
NOTES_MAX = 1_000  # for one suspended subscriber. All further publishers of a scope share one note
MANY_PUBLISHERS = "many"  # stands for the publisher of a shared note; no node has a name without an @


MEETINGS: NodeKey[Meetings] = NodeKey("runtime.meetings")
NEEDS_EVERYBODY: NodeKey[bool] = NodeKey("runtime.needs_everybody")  # a service of a node starts before its topologies
CENSUS_S = 1.0  # when a Bus counts the programs of its host; a short script has ended by then
TICK_MS = 50  # a late tick counts no more, because this node could not have answered meanwhile
HIDDEN_PROGRAMS = "the programs of this host"  # in place of a name, while their entries cannot all be read


class HostEntries(Protocol):
    """The run directories, as node_entries.py reads and writes them."""

    is_incomplete: bool
    host_scopes: list[str]

    @property
    def directories(self) -> list[Path]: ...

    @property
    def is_closing(self) -> bool: ...

    def write_needs(self) -> bool: ...

    def read_needs(self) -> dict[str, Needs | None]: ...

    def lists_needs(self, node: str) -> bool: ...

    def is_running(self, node: str) -> bool: ...

    def is_suspended(self, node: str) -> bool: ...

    def confirm_running(self, node: str) -> bool: ...

    def running_programs(self, *, on_need: bool = False) -> list[str]: ...


def need(scheduler: Scheduler, role: str, channel: str, pattern: str) -> None:
    """Connect to the programs whose needs meet this one, now and whenever one starts."""
    if (meetings := scheduler.node_local.get(MEETINGS)) is not None:
        meetings.need(role, channel, pattern)


def join_pool(scheduler: Scheduler, member: Hashable, channel: str, pattern: str) -> None:
    """Connect to the nearest other members of a pool."""
    if (meetings := scheduler.node_local.get(MEETINGS)) is not None:
        meetings.join_pool(member, path_of(channel, pattern))


def leave_pool(scheduler: Scheduler, member: Hashable) -> None:
    """Call this before the other members are told, because they then read the entries."""
    if (meetings := scheduler.node_local.get(MEETINGS)) is not None:
        meetings.leave_pool(member)


def refill_pools(scheduler: Scheduler) -> None:
    """A peer has left a pool, in which it may have been one of the nearest members."""
    if (meetings := scheduler.node_local.get(MEETINGS)) is not None and meetings.plan.is_in_pool:
        meetings.look_and_dial()


def need_everybody(scheduler: Scheduler) -> None:
    """Connect to all programs from now on."""
    scheduler.node_local[NEEDS_EVERYBODY] = True
    if (meetings := scheduler.node_local.get(MEETINGS)) is not None:
        meetings.need_everybody()


def is_meeting(scheduler: Scheduler) -> bool:
    """Return whether a program that this node needs has yet to be met, and is not overdue."""
    meetings = scheduler.node_local.get(MEETINGS)
    return meetings is not None and meetings.is_waiting


async def meet(scheduler: Scheduler, limit_s: float | None = None) -> None:
    """Wait while ``is_meeting``."""
    if is_meeting(scheduler):
        await asyncio.wait([scheduler.node_local[MEETINGS].end_of_wait()], timeout=limit_s)


@contextmanager
def holding_at_most(scheduler: Scheduler, limit_s: float) -> Iterator[None]:
    """A close has a deadline. After ``limit_s``, no message waits for a meeting until the block ends."""
    meetings = scheduler.node_local.get(MEETINGS)
    with ExitStack() as stack:
        if meetings is not None and limit_s < inf:
            stack.callback(scheduler.loop.call_later(limit_s, lambda: stack.enter_context(meetings.hurry())).cancel)
        yield


class Meetings:
    """The meetings of one node. ``dial`` makes its topology call ``look``, and dial the result at once.

    Attributes:
        followers: are called at once when a wait may have begun or ended.
        has_sent_unchecked: a message has left while its subscribers were unknown, and they still are.
    """

    def __init__(self, scheduler: Scheduler, entries: HostEntries, dial: Callable[[], None]) -> None:
        self.plan = DialPlan(scheduler.node)
        self.followers: list[Callable[[], None]] = []
        self.has_sent_unchecked = False
        self._scheduler = scheduler
        self._entries = entries
        self._dial = dial
        self._dialled: list[str] = []
        self._shares: dict[Hashable, NeedPath] = {}  # by member of a pool
        self._has_unchecked_need = False  # no look has seen all entries since a need was added
        self._unreadable_ms: int | None = None  # how long messages have waited, if the last look has failed
        self._hurries_count = 0
        self._is_closed = False
        self._end_of_wait: asyncio.Future[None] | None = None
        self._ticker: asyncio.TimerHandle | None = None
        self._census_timer = scheduler.loop.call_later(CENSUS_S, self._take_census)
        if scheduler.routes or NEEDS_EVERYBODY in scheduler.node_local:
            self.plan.needs.add_everybody()

    def close(self) -> None:
        self._is_closed = True
        self._census_timer.cancel()
        if self._ticker is not None:
            self._ticker.cancel()
        self.plan.unmet.clear()
        self._has_unchecked_need = False
        self._remove_needless_notes()
        self._on_change()

    # --- needs

    def need(self, role: str, channel: str, pattern: str) -> None:
        if self.plan.needs.add(role, path_of(channel, pattern)):
            self._on_widened()

    def join_pool(self, member: Hashable, path: NeedPath) -> None:
        self._shares[member] = path
        if self.plan.needs.add(SHARE, path):
            self._on_widened()

    def leave_pool(self, member: Hashable) -> None:
        path = self._shares.pop(member, None)
        is_last = path is not None and path not in self._shares.values()
        if is_last and self.plan.needs.set_shares(self._shares.values()) and not self._is_closed:
            self._entries.write_needs()

    def need_everybody(self) -> None:
        if self.plan.needs.add_everybody():
            self._on_widened()

    def _on_widened(self) -> None:
        if self._is_closed:
            return
        if not self._entries.write_needs():  # the others cannot see this need, so this node must find them all
            self.plan.needs.add_everybody()
        self._has_unchecked_need = True
        self._dial()

    def look(self) -> list[str]:
        """Return the programs to dial. Raises OSError and ConfigError if the run directory cannot be read."""
        entries = self._entries
        try:
            others = entries.read_needs()
            look = self.plan.on_look(others, entries.confirm_running, is_whole=not entries.is_incomplete)
        except (OSError, ConfigError):
            self._unreadable_ms = self._unreadable_ms or 0
            raise
        else:
            self._unreadable_ms = None
            if not entries.is_incomplete:
                self._has_unchecked_need = self.has_sent_unchecked = False
        finally:
            self._on_change()
        self._dialled = look.dialled
        for publisher, needs in look.ended.items():
            self._scheduler.loop.call_soon(self._report_gap, publisher, self._scopes_from(needs))
        return look.dialled

    def look_and_dial(self) -> list[str]:
        if not self._is_closed:
            self._dial()
        return self._dialled

    def _take_census(self) -> None:
        if self._scheduler.owner.links.is_host_overloaded():  # a crowd may be starting, and have no entries yet
            self._census_timer = self._scheduler.loop.call_later(CENSUS_S, self._take_census)
        elif not self._entries.is_closing and self.plan.on_census(self._entries.running_programs()):
            self._dial()

    @property
    def host_scopes(self) -> list[str]:
        """See runtime/broadcasts/protocol/ledger.py."""
        return self._entries.host_scopes

    def is_stranger(self, node: str) -> bool:
        return self.plan.is_stranger(node) and self.decides_on(node) and not self._entries.is_suspended(node)

    def strangers(self) -> list[str]:
        """Return the running programs that would be connected if this node needed them."""
        if self._is_closed:
            return []
        running = self._entries.running_programs(on_need=True)
        return [node for node in running if self.plan.is_stranger(node) and not self._entries.is_suspended(node)]

    # --- waiting

    @property
    def is_waiting(self) -> bool:
        return self._awaits_look or self.plan.is_waiting

    @property
    def _awaits_look(self) -> bool:
        """A program that stays without free descriptors must still reach the subscribers that it has met."""
        return self._has_unchecked_need and (self._unreadable_ms or 0) < PATIENCE_MS

    def end_of_wait(self) -> asyncio.Future[None]:
        if self._end_of_wait is None:
            self._end_of_wait = self._scheduler.loop.create_future()
        return self._end_of_wait

    def _on_change(self) -> None:
        loop = self._scheduler.loop
        self.plan.give_up_on_suspended(self._entries.is_suspended)
        if self._ticker is None and self.is_waiting:
            self._ticker = loop.call_later(TICK_MS / 1000, self._tick)
        if self._end_of_wait is not None and not self.is_waiting:
            self._end_of_wait.set_result(None)
            self._end_of_wait = None
        if self._scheduler.publisher is not None:
            self._scheduler.publisher.wake_refused()
        if self.plan.has_notes and not self.is_waiting:
            loop.call_soon(self._remove_needless_notes)  # after the messages that have waited
        for follower in self.followers:
            follower()

    def _tick(self) -> None:
        """A program that has ended is never met. Only a look finds that out."""
        self._ticker = None
        awaited = [node for node, each in self.plan.unmet.items() if each.is_awaited]
        if self._unreadable_ms is not None and self._awaits_look:
            self._unreadable_ms += TICK_MS
            self._dial()
        elif awaited and not self._entries.is_running(awaited[0]):
            self._dial()
        self.plan.on_waited(TICK_MS)
        self._on_change()

    @contextmanager
    def hurry(self) -> Iterator[None]:
        self._hurries_count += 1
        self._on_change()
        try:
            yield
        finally:
            self._hurries_count -= 1

    def is_awaited(self, node: str) -> bool:
        return node == HIDDEN_PROGRAMS or (node in self.plan.unmet and self.plan.unmet[node].is_awaited)

    def awaited_subscriber(self, scope: str, topic: str) -> str | None:
        """This node is about to publish to a topic. Return a program for which the message must wait."""
        path = path_of(scope, topic)
        if self.plan.needs.add(SEND, path):
            self._on_widened()
        return HIDDEN_PROGRAMS if self._awaits_look else self.plan.awaited_taker(path)

    def late_subscriber(self, scope: str, topic: str) -> str | None:
        """``awaited_subscriber`` for ``wait=True``, which waits for as long as a connection would last."""
        if (node := self.awaited_subscriber(scope, topic)) is not None:
            return node
        overdue = self.plan.overdue_takers(path_of(scope, topic))
        return next((each for each in overdue if not self._entries.is_suspended(each)), None)

    def late_takers(self, channel: str, name: str, silent: Collection[str]) -> list[str]:
        """Return the programs that take ``name`` and are not suspended, but are unmet or among ``silent``."""
        takers = self.plan.all_takers(path_of(channel, name))
        late = [node for node in takers if node in silent or node in self.plan.unmet]
        return [node for node in late if self._entries.is_running(node) and not self._entries.is_suspended(node)]

    def may_hold(self, scope: str, topics: Iterable[str]) -> bool:
        """In any thread: return whether a message to one of these topics may have to wait."""
        if self._ticker is not None or self._has_unchecked_need:
            return True
        sent = self.plan.needs.paths[SEND]
        return not all(sent.covers(path_of(scope, topic)) for topic in topics)

    def before_publishing(self, scope: str, topic: str, *, can_wait: bool) -> None:
        """Raise LinkBusy while the message must wait. Otherwise leave a note for each subscriber that misses it."""
        node = self.awaited_subscriber(scope, topic)
        if node is not None and can_wait and not self._hurries_count:
            self.hold(scope, [topic])
            raise LinkBusy(node, "it is being connected")
        self.has_sent_unchecked = self.has_sent_unchecked or self._has_unchecked_need
        if self.plan.unmet:
            self._leave_notes(self.plan.on_sent(scope, path_of(scope, topic)), scope)

    def hold(self, scope: str, topics: Iterable[str]) -> None:
        """Messages to these topics wait. Dial their subscribers now, and make sure that a crash is a gap for them."""
        paths = [path_of(scope, topic) for topic in topics]
        if sum(self.plan.needs.add(SEND, path) for path in paths):
            self._on_widened()
        for path in paths:
            self._leave_notes(self.plan.on_held(scope, path), scope)

    def _leave_notes(self, subscribers: list[str], scope: str) -> None:
        directories = self._entries.directories
        for subscriber in subscribers:
            if not leave_note(directories, subscriber, self._scheduler.node, scope):
                text = "%s cannot write to the run directory, so %s may not learn that it has missed messages"
                log.warning(text, self._scheduler.node, subscriber)
            if not self._entries.is_running(subscriber):  # its entry may be gone, and nobody else would remove them
                remove_notes(directories, subscriber)

    def _remove_needless_notes(self) -> None:
        for subscriber in () if self.is_waiting else self.plan.take_needless_notes():
            remove_notes(self._entries.directories, subscriber, [self._scheduler.node])

    # --- sessions

    def decides_on(self, node: str) -> bool:
        """Return whether the needs alone decide if this node and that one connect."""
        return self._entries.lists_needs(node)

    def has_missed_nothing(self, node: str) -> bool:
        """Return whether a program was not connected so far only because no message was meant for it."""
        unmet = self.plan.unmet.get(node)
        return not (unmet and unmet.has_missed) and self.decides_on(node)

    def on_greeted(self, node: str) -> None:
        """Call this after the frame of the greeting, which also has the peer's filters and members."""
        program = self.plan.on_met(node)
        if program is None and not self.plan.has_notes:
            return
        if program is not None and program.is_overdue:  # the processes of a PubSub get no replay
            for scope in self._scopes_from(program.needs):
                self._scheduler.routes[scope].report_skipped(None, Gap(0, "lost", node), ())
        self._on_change()

    def on_down(self, node: str, *, has_left: bool) -> None:
        self.plan.on_down(node, has_left=has_left)
        self._on_change()

    # --- losses

    def check_notes(self) -> None:
        """Report a gap for the notes of each publisher that has ended."""
        directories, own = self._entries.directories, self._scheduler.node
        ended = {each for each in read_notes(directories, own) if not self._entries.is_running(each)}
        if not ended:
            return
        notes = read_notes(directories, own)  # a publisher may have changed its notes before its end
        remove_notes(directories, own, ended)
        for publisher in sorted(ended.intersection(notes)):
            scopes = [each for each in self._scheduler.routes if str(hash64(each)) in notes[publisher]]
            self._report_gap(None if publisher == MANY_PUBLISHERS else publisher, scopes)

    def _scopes_from(self, publisher: Needs) -> list[str]:
        return [scope for scope in self._scheduler.routes if publisher.sends_to(self.plan.needs, scope)]

    def _report_gap(self, publisher: str | None, scopes: Iterable[str]) -> None:
        for scope in scopes:
            if (routes := self._scheduler.routes.get(scope)) is not None:
                self._scheduler.context.copy().run(routes.report_gap, None, Gap(0, "unreachable", publisher))


# --- loss notes


def _notes_folder(directory: Path, subscriber: str) -> Path:
    return directory / f"{subscriber}{NOTES_SUFFIX}"


def leave_note(directories: Iterable[Path], subscriber: str, publisher: str, scope: str) -> bool:
    """Write a loss note to each directory, and return whether any directory has it."""
    is_written = False
    for directory in directories:
        with contextlib.suppress(OSError):
            folder = _notes_folder(directory, subscriber)
            folder.mkdir(mode=0o700, exist_ok=True)
            has_room = len(os.listdir(folder)) < NOTES_MAX
            (folder / f"{publisher if has_room else MANY_PUBLISHERS} {hash64(scope)}").touch(mode=0o600)
            is_written = True
    return is_written


def read_notes(directories: Iterable[Path], subscriber: str) -> dict[str, set[str]]:
    """Return the hashes of the scopes as text, by publisher."""
    notes: dict[str, set[str]] = {}
    for directory in directories:
        with contextlib.suppress(OSError):
            for name in os.listdir(_notes_folder(directory, subscriber)):
                publisher, _, scope_hash = name.partition(" ")
                notes.setdefault(publisher, set()).add(scope_hash)
    return notes


def remove_notes(directories: Iterable[Path], subscriber: str, publishers: Container[str] | None = None) -> None:
    """Remove the notes of some publishers, or all notes and their folder."""
    for directory in directories:
        folder = _notes_folder(directory, subscriber)
        with contextlib.suppress(OSError):
            for name in os.listdir(folder):
                if publishers is None or name.partition(" ")[0] in publishers:
                    (folder / name).unlink(missing_ok=True)
            if publishers is None:  # otherwise another publisher may be about to write
                folder.rmdir()
