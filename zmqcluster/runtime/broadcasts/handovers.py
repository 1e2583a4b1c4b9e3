"""``Handovers``: how far the subscription of a server has read, for the next instance of that server on any node.

    the old node ──held──> all peers           a subscription has begun
                 ──ended, with positions──>    it has ended, and the next instance asks the publishers for the rest
                 <──wanted──                   the next instance has begun, and knows of no end

A *key* names one subscription of one server, and is the same for all instances. Each node keeps the latest notice of
each key. A next instance that finds no positions, because the old node is lost, reports a gap.

A key contains the names of the server's class and of its handler, which a deploy may change. Keys that differ only in
those are *alike*. An instance whose key is new continues one that is alike. It also holds all that are alike, so that a
rollback finds the present positions under the old names. If a deploy changes the topics or the queue of a handler, the
positions do not apply. The next instance then reports a gap and drops the old key, so a rollback reports a gap too.

The next instance may begin on a node that has started after the end of the last one. So a node also tells each new peer
of the subscriptions that nobody holds. Such a *relayed* notice may be outdated, and never replaces one from a holder.
"""

import re
from ast import literal_eval
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

from zmqcluster.core import Scheduler
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.interest import may_overlap
from zmqcluster.runtime.broadcasts.protocol.notices import DROPPED, ENDED, HELD, RELAYED, WANTED, Filter, ServerHandover
from zmqcluster.runtime.fairness import wait_until

KEYS_MAX = 100_000
ANSWER_S_MAX = 2.0

# A key is the ``repr`` of ``(((class, *place), scope, handler, filters, queue), index)``.
KEY_PARTS = re.compile(r"\(\(\(('[^']*')(.*)\), ('[^']*'), ('[^']*'), (\(\(.*)")


class ReadProgress(NamedTuple):
    """What the earlier instances of a server have read.

    Attributes:
        positions: by publisher, the number after which the next instance continues. None if that is not known.
        began_s: when the first instance has subscribed. Nothing since then was read of any other publisher.
        has_gap: whether they have lost messages that no replay brings.
    """

    positions: dict[str, int] | None
    began_s: float
    has_gap: bool


UNKNOWN = ReadProgress(None, 0.0, has_gap=True)


class LastInstance(NamedTuple):
    node: str | None  # None if the notice was relayed
    progress: ReadProgress | None  # None while it holds its subscription
    may_move: bool

    @property
    def known_progress(self) -> ReadProgress:
        return UNKNOWN if self.progress is None else self.progress


class KeyParts(NamedTuple):
    """``server`` is the same under another name of the class. ``rest`` has the filters, the queue and the index."""

    server: str
    handler: str
    rest: str


class HeldKeys(NamedTuple):
    keys: list[str]  # of one subscription. A later one takes its own key from it
    on_successor: Callable[[], None]


class Handovers:
    """Those of one node. Times are of its loop's clock."""

    def __init__(self, scheduler: Scheduler, links: dict[str, Link]) -> None:
        self._scheduler = scheduler
        self._links = links
        self._held: dict[str, HeldKeys] = {}  # by this node
        self._last: dict[str, LastInstance] = {}
        self._keys: dict[str, dict[str, KeyParts]] = {}  # those of ``_last``, by their server

    def hold(self, key: str, on_successor: Callable[[], None]) -> None:
        """A server that may move has subscribed. Call ``on_successor`` when an instance begins on another node."""
        keys = [*(each for each in self._alike(key) if each not in self._held), key]
        held = HeldKeys(keys, on_successor)
        for each in keys:
            self._held[each] = held
            self._tell_all(ServerHandover(each, HELD))

    def end(self, key: str, progress: ReadProgress | None) -> None:
        """A subscription has ended. Without ``progress``, a later server of that key has missed nothing."""
        held = self._held.get(key)
        for each in [key] if held is None else [each for each in held.keys if self._held.get(each) is held]:
            if each != key:
                self.forget(each)
            if progress is not None:
                self._remember(each, self._scheduler.node, progress, may_move=each in self._held)
            if self._held.pop(each, None) is not None:
                self._tell_all(ServerHandover(each, DROPPED) if progress is None else self._notice_of(each, progress))

    def earlier_key(self, key: str, *, may_move: bool) -> str | None:
        """Return the key of the earlier instance, or None if no such instance is known."""
        if key in self._last:
            return key
        return next(reversed(self._alike(key)), None) if may_move else None

    def _alike(self, key: str) -> list[str]:
        own = _parts_of(key)
        keys = self._keys.get(own.server, {}).items()
        return [each for each, parts in keys if parts.rest == own.rest and each != key and self._last[each].may_move]

    def changed_keys(self, key: str) -> list[str]:
        """Return the keys with which the handler of a new key has had some of its topics in earlier instances."""
        own = _parts_of(key)
        return [
            each
            for each, parts in self._keys.get(own.server, {}).items()
            if parts.handler == own.handler and self._last[each].may_move and _share_topics(parts, own)
        ]

    def drop(self, keys: list[str]) -> None:
        """A new key has replaced these. Only this node still knows them, for a further subscription of that handler."""
        for key in keys:
            last = self._last.get(key)
            if last is not None and key not in self._held and self._holder_of(last) is None:
                self._last[key] = last._replace(may_move=False)
                self._tell_all(ServerHandover(key, HELD))  # a peer accepts an end only from the holder
                self._tell_all(ServerHandover(key, DROPPED))

    async def progress_of(self, key: str, *, waits: bool) -> ReadProgress | None:
        """Return None unless there was an earlier instance. If it ``waits``, that must end its subscription first."""

        def holder() -> Link | None:
            last = self._last.get(key)
            return None if last is None else self._holder_of(last)

        if (link := holder()) is not None:
            if not waits:
                return None
            link.notify(ServerHandover(key, WANTED))
            await wait_until(lambda: holder() is None, ANSWER_S_MAX)
        return None if key not in self._last else self._last[key].known_progress

    def _holder_of(self, last: LastInstance) -> Link | None:
        return None if last.node is None or last.progress is not None else self._links.get(last.node)

    def forget(self, key: str) -> None:
        """An instance on this node has continued, or the last notice of a key is outdated."""
        if self._last.pop(key, None) is not None:
            text = _parts_of(key).server
            del self._keys[text][key]
            if not self._keys[text]:
                del self._keys[text]

    def greet(self, link: Link) -> None:
        if _may_run_servers(link):
            for key in list(self._held):
                link.notify(ServerHandover(key, HELD))
            for key, last in list(self._last.items()):
                if last.may_move and key not in self._held and self._holder_of(last) in (None, link):
                    link.notify(self._notice_of(key, last.known_progress, RELAYED))

    def on_notice(self, link: Link, notice: ServerHandover) -> None:
        key = notice.key
        last = self._last.get(key)
        if notice.state == RELAYED:
            if key not in self._held and (last is None or last.node is None):
                earlier = None if last is None else last.known_progress
                self._remember(key, None, _merged(self._progress_in(notice), earlier))
            return
        if key in self._held:
            if notice.state in (HELD, WANTED):
                on_successor = self._held[key].on_successor
                self._scheduler.loop.call_soon(on_successor, context=self._scheduler.context.copy())
            else:  # a duplicate has ended, whose positions no peer may use
                self._tell_all(ServerHandover(key, HELD))
        if notice.state == WANTED:
            if key not in self._held:
                own = last.known_progress if last is not None and last.node == self._scheduler.node else None
                link.notify(self._notice_of(key, own or UNKNOWN))
        elif notice.state == HELD:
            self._remember(key, link.node, None)
        elif last is not None and last.node == link.node:
            self.forget(key)
            if notice.state == ENDED:
                self._remember(key, link.node, self._progress_in(notice))

    def _progress_in(self, notice: ServerHandover) -> ReadProgress:
        positions = None if notice.positions is None else dict(notice.positions)
        return ReadProgress(positions, self._scheduler.loop.time() - notice.age_ms / 1000, notice.has_gap)

    def _remember(self, key: str, node: str | None, progress: ReadProgress | None, *, may_move: bool = True) -> None:
        self.forget(key)
        self._last[key] = LastInstance(node, progress, may_move)
        parts = _parts_of(key)
        self._keys.setdefault(parts.server, {})[key] = parts
        if len(self._last) > KEYS_MAX:
            self.forget(next(iter(self._last)))

    def _notice_of(self, key: str, progress: ReadProgress, state: str = ENDED) -> ServerHandover:
        if progress.positions is None:
            return ServerHandover(key, state, has_gap=True)
        age_ms = int((self._scheduler.loop.time() - progress.began_s) * 1000) + 1
        return ServerHandover(key, state, tuple(progress.positions.items()), age_ms, progress.has_gap)

    def _tell_all(self, notice: ServerHandover) -> None:
        for link in list(filter(_may_run_servers, self._links.values())):
            link.notify(notice)


def _parts_of(key: str) -> KeyParts:
    """A shard has no name in the place of its workers, so only their classes tell two kinds of workers apart."""
    parts = KEY_PARTS.fullmatch(key)
    if parts is None:
        return KeyParts(key, "", "")
    server_class, place, scope, handler, rest = parts.groups()
    return KeyParts((server_class if place.endswith("''") else "") + place + scope, handler, rest)


def _share_topics(one: KeyParts, other: KeyParts) -> bool:
    return any(may_overlap(earlier, wanted) for earlier in _filters_in(one.rest) for wanted in _filters_in(other.rest))


@lru_cache(maxsize=4096)  # each new key of a handler is compared with all its earlier ones
def _filters_in(rest: str) -> list[Filter]:
    try:
        (filters, _queue), _index = literal_eval(f"(({rest}")
    except ValueError, SyntaxError:  # the key has a value whose ``repr`` is no literal
        return []
    return [Filter(*each) for each in filters]


def _merged(one: ReadProgress, other: ReadProgress | None) -> ReadProgress:
    """Two peers may have heard of different instances. No message that either instance has read may be repeated."""
    if other is None:
        return one
    if one.positions is None or other.positions is None:
        return UNKNOWN
    positions = {**one.positions, **{node: max(n, one.positions.get(node, 0)) for node, n in other.positions.items()}}
    return ReadProgress(positions, max(one.began_s, other.began_s), one.has_gap or other.has_gap)


def _may_run_servers(link: Link) -> bool:
    return not (link.is_client or link.is_hidden)
