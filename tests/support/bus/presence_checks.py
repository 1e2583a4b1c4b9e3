"""The promises of ``watch_programs`` and ``subscribers``, as checks of these events of a life:

    watching KEY    changed KEY NAME IS_RUNNING    unwatching KEY    unwatched KEY
    counted ASKED_S TOPIC MIN_COUNT NAMES    NAMES is None after a TimeoutError
    listening TOPIC    a PubSub does, until the end

Each check begins its error with the words on the left:

    not alternating     the calls of a watcher for each name begin with True, and alternate
    late call           there is none once its stop has returned
    false end           a program is gone only if it ends, or in a trouble
    missed end          the end of a session is told, also if the next one follows at once
    wrong programs      when a watcher stops, and in the end, it knows who is there
    wrong subscribers   outside a trouble, each program is named once for each of its subscriptions
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import compress
from math import inf
from typing import NamedTuple

from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Life, Span


class Change(NamedTuple):
    time_s: float
    is_running: bool


@dataclass
class Watcher:
    life: Life
    began_s: float
    left_s: float = inf
    stopped_s: float = inf
    changes: dict[str, list[Change]] = field(default_factory=lambda: defaultdict(list))  # by name

    def __repr__(self) -> str:
        return f"{self.life}'s watcher (from {self.began_s:.3f} to {self.left_s:.3f} s)"

    def believes(self, name: str, time_s: float = inf) -> bool:
        """Return whether it had last heard, by then, that this program runs."""
        return sum(each.time_s <= time_s for each in self.changes[name]) % 2 == 1


class Count(NamedTuple):
    life: Life
    span: Span
    topic: str
    min_count: int
    names: list[str] | None


def check_presence(checks: Checks) -> None:
    lives_by_name: dict[str, list[Life]] = defaultdict(list)
    for life in checks.lives:
        lives_by_name[life.program].append(life)
    for life in checks.lives:
        watchers, counts = _read_events(life)
        for watcher in watchers:
            assert set(watcher.changes) <= set(lives_by_name), f"wrong programs: {watcher} has {list(watcher.changes)}"
            for name, lives in lives_by_name.items():
                _check_changes(checks, watcher, name, lives)
                _check_last_change(checks, watcher, name, lives)
        are_exact = [_check_count(checks, count, lives_by_name) for count in counts]
        if life.ended_s == inf:
            healed_s = max((fault.to_s for each in checks.lives for fault in each.faults), default=-inf)
            has_exact = any(count.span.from_s > healed_s for count in compress(counts, are_exact))
            assert has_exact, f"wrong subscribers: {life} has no exact count after the faults"


def _read_events(life: Life) -> tuple[list[Watcher], list[Count]]:
    watchers: dict[int, Watcher] = {}
    counts = []
    for time_s, *event in life.events:
        match event:
            case ["watching", key]:
                watchers[key] = Watcher(life, time_s)
            case ["changed", key, name, is_running]:
                watchers[key].changes[name].append(Change(time_s, is_running))
            case ["unwatching", key]:
                watchers[key].left_s = time_s
            case ["unwatched", key]:
                watchers[key].stopped_s = time_s
            case ["counted", asked_s, *fields] if time_s < life.open_until_s:
                counts.append(Count(life, Span(asked_s, time_s), *fields))
    return list(watchers.values()), counts


# --- watchers


def _check_changes(checks: Checks, watcher: Watcher, name: str, lives: list[Life]) -> None:
    changes = watcher.changes[name]
    about = f"{watcher} has of {name} {changes}"
    own = checks.pairs[watcher.life, watcher.life]
    until_s = min(watcher.left_s, watcher.life.open_until_s)
    for index, (time_s, is_running) in enumerate(changes):
        assert is_running == (index % 2 == 0), f"not alternating: {about}"
        assert time_s <= watcher.stopped_s, f"late call: {about}"
        if not is_running and time_s < watcher.life.open_until_s:
            told = Span(changes[index - 1].time_s, time_s)
            assert any(_may_have_gone(checks, watcher, each, told) for each in lives), f"false end: {about}"
    for life in lives:
        for session in watcher.life.sessions[life]:
            due_s = own.settled_s(session.down_s)
            if due_s < min(until_s, checks.end_s) and watcher.believes(name, session.down_s - checks.calm_s):
                told = Span(session.down_s - checks.calm_s, due_s)
                assert any(told.overlaps(each.time_s, each.time_s) for each in changes), f"missed end: {about}"


def _may_have_gone(checks: Checks, watcher: Watcher, life: Life, since_start: Span) -> bool:
    from_s = since_start.from_s - checks.calm_s
    trouble = checks.pairs[watcher.life, watcher.life].trouble_at(since_start.from_s)
    since = Span(min(from_s, trouble.from_s if trouble else inf), since_start.to_s + checks.calm_s)
    has_lost_session = any(since.overlaps(each.down_s, each.down_s) for each in watcher.life.sessions[life])
    return has_lost_session or since.overlaps(life.closing_s, life.ended_s)


def _check_last_change(checks: Checks, watcher: Watcher, name: str, lives: list[Life]) -> None:
    """Outside the end of the campaign, a trouble or a start may leave the truth open."""
    if watcher.life.ended_s < inf and watcher.stopped_s > watcher.life.open_until_s:
        return
    if watcher.left_s == inf:
        truth = {any(each.ended_s == inf for each in lives)}
    else:
        span = Span(watcher.left_s, watcher.left_s)
        is_certain = any(_is_surely_there(checks, watcher.life, each, span) for each in lives)
        truth = {is_certain, any(_may_be_there(checks, watcher.life, each, span) for each in lives)}
    assert watcher.believes(name) in truth, f"wrong programs: {watcher} has of {name} {watcher.changes[name]}"


def _is_surely_there(checks: Checks, observer: Life, life: Life, span: Span) -> bool:
    is_open = life.published[0].done_s < span.from_s - checks.calm_s if life.published else False
    return is_open and span.to_s < life.open_until_s and not checks.pairs[life, observer].has_trouble(*span)


def _may_be_there(checks: Checks, observer: Life, life: Life, span: Span) -> bool:
    own = checks.pairs[observer, observer]
    sessions = [Span(each.up_s - checks.calm_s, own.settled_s(each.down_s)) for each in observer.sessions[life]]
    return life is observer or any(each.overlaps(*span) for each in sessions)


# --- subscribers


def _check_count(checks: Checks, count: Count, lives_by_name: dict[str, list[Life]]) -> bool:
    """Return whether the record allows only one answer."""
    bounds = {}
    for name, lives in lives_by_name.items():
        of_lives = [_bounds(checks, count, each) for each in lives]
        bounds[name] = (sum(least for least, _ in of_lives), sum(most for _, most in of_lives))
    problem = f"wrong subscribers: {count}, where the truth is within {bounds}"
    if count.names is None:
        assert sum(least for least, _ in bounds.values()) < count.min_count, problem
    else:
        found = Counter(count.names)
        assert len(count.names) >= count.min_count and set(found) <= set(bounds), problem
        assert all(least <= found[name] <= most for name, (least, most) in bounds.items()), problem
    return all(least == most for least, most in bounds.values())


def _bounds(checks: Checks, count: Count, life: Life) -> tuple[int, float]:
    """Return how often at least, and at most, the answer names a life."""
    if not _is_surely_there(checks, count.life, life, count.span):
        return 0, inf if _may_be_there(checks, count.life, life, count.span) else 0
    from_s, to_s = count.span
    matching = [each for each in checks.subscriptions if each.life is life and each.matches(count.topic)]
    begun = [each for each in matching if each.asked_s <= to_s]
    sure = [each for each in begun if each.entered_s < from_s and each.left_s > to_s]
    possible = [each for each in begun if each.left_s + checks.calm_s > from_s]
    listeners_count = life.listened_topics.count(count.topic)
    return len(sure) + listeners_count, len(possible) + listeners_count
