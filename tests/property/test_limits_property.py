"""The cache, the backlog and the rate of a limit against plain models. The cache is tiny, so it is emptied often."""

import asyncio
from math import ceil
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from zmqcluster.durable.limits import backlog as backlog_module
from zmqcluster.durable.limits.backlog import PRIORITY_MAX, CachedTable, PermitBacklog, _hash_of
from zmqcluster.durable.limits.protocol import PermitRequest, RateWindow
from zmqcluster.durable.rows.stored_format import encode_table_key, encode_value

STEPS_COUNT = 200
RANDOMS = st.randoms(use_true_random=True)
SIZES = st.fixed_dictionaries({"ENTRIES_MAX": st.sampled_from([1, 6, 12, 1000]), "PAGE_ROWS": st.integers(1, 5)})


class PlainTable(dict):
    """As in a Table, a row that the running handler has deleted takes a place in its page."""

    def __init__(self):
        self.deleted, self.trips_count, self._is_reading = set(), 0, False

    def __delitem__(self, key):
        self.pop(key, None)
        self.deleted.add(key)

    async def _page(self, start, end, _, count_max):
        self.trips_count, self._is_reading = self.trips_count + (not self._is_reading), True
        await asyncio.sleep(0)
        self._is_reading = False
        keys = [key for key in sorted({*self, *self.deleted}) if start <= encode_table_key(key) < end][:count_max]
        rows = [(encode_table_key(key), encode_value(self[key])) for key in keys if key in self]
        return rows, encode_table_key(keys[-1]) + b"\0" if len(keys) == count_max else end, end


def request(number, group, priority=0):
    return PermitRequest(f"{number:012x}.0", 0, "kind", "key", "job", "", group, priority, 1)


@settings(max_examples=50)
@given(RANDOMS, SIZES)
def test_cached_table_answers_as_a_dict(random, sizes):
    def text(length_min=0):
        return "".join(random.choices(".0a", k=random.randint(length_min, 3)))

    async def run():
        cache, model = CachedTable(table := PlainTable()), {}
        for action in random.choices(["put", "put", "delete", "prefetch", "commit"], k=STEPS_COUNT):
            if action == "put":
                model[key := text(1)] = random.randrange(3)
                cache.put(key, model[key])
            elif action == "delete":
                model.pop(key := text(1), None)
                cache.delete(key)
            elif action == "prefetch":
                await cache.prefetch([text(), text()])
            else:
                table.deleted.clear()
            prefix, start = text(), text()
            found = [each for each in model.items() if each[0].startswith(prefix) and each[0] >= start]
            assert await cache.first(prefix, start) == min(found, default=None)
            assert table == model
            assert len(cache._keys) + len(cache._bounds) <= sizes["ENTRIES_MAX"] + 8

    with patch.multiple(backlog_module, **sizes):
        asyncio.run(run())


def next_of(waiting, full, turns):
    def place(each):
        return -each.priority, _hash_of(each.group) <= turns.get(each.priority, ""), _hash_of(each.group), each.ticket

    return min((each for each in waiting if each.group not in full), key=place, default=None)


@settings(max_examples=30)
@given(RANDOMS, SIZES)
def test_backlog_serves_by_priority_turn_and_arrival(random, sizes):
    async def run():
        tables, cursors, waiting, full, turns = [PlainTable() for _ in range(3)], {}, [], set(), {}
        backlog = PermitBacklog(*tables, cursors)
        actions = random.choices(["add", "take", "withdraw", "fill", "reopen", "restart"], [6, 4, 1, 1, 2, 1], k=150)

        def unless_full(head):
            return None if head.group in full else head

        for number, action in enumerate(actions):
            group = random.choice("abcde")
            if action == "add":
                waiting.append(request(number, group, random.choice([0, 0, 0, 1, PRIORITY_MAX, -PRIORITY_MAX])))
                backlog.add(waiting[-1])
            elif action == "take":
                first = await backlog.peek(unless_full)
                assert first == next_of(waiting, full, turns)
                if first is not None:
                    await backlog.take(first)
                    waiting.remove(first)
                    turns[first.priority] = _hash_of(first.group)
            elif action == "withdraw" and waiting:
                gone = waiting.pop(random.randrange(len(waiting)))
                assert await backlog.contains(gone)
                await backlog.remove(gone)
                assert not await backlog.contains(gone)
            elif action == "fill":
                full.add(group)
            elif action == "reopen" and group in full:
                full.remove(group)
                backlog.reopen(group)
            elif action == "restart":
                backlog = PermitBacklog(*tables, cursors)
                for table in tables:
                    table.deleted.clear()
            assert await backlog.oldest_ms() == (int(waiting[0].ticket[:12], 16) if waiting else None)
        for each in waiting:
            await backlog.remove(each)
        assert await backlog.peek(unless_full) is None and not any(tables)

    with patch.multiple(backlog_module, **sizes):
        asyncio.run(run())


def test_many_groups_share_their_reads():
    async def run():
        backlog = PermitBacklog(waiting := PlainTable(), PlainTable(), PlainTable(), {})
        for number in range(64 * 20):
            backlog.add(request(number, str(number % 64)))
        for _ in range(64):
            await backlog.take(await backlog.peek(lambda head: head))
        return waiting.trips_count

    assert asyncio.run(run()) == 1


@settings(max_examples=50)
@given(RANDOMS, st.sampled_from([1, 2.5, 10, 100]), st.sampled_from([1, 50, 1000, 60_000]))
def test_no_period_has_more_grants_or_tries_than_the_rate(random, count, period_ms):
    """A try begins at any time between its grant and the report of it."""
    spent, paced, unspent, grants, tries, now_ms = [], [0.0], [], [], [], 10**12
    for _ in range(STEPS_COUNT):
        window, cost = RateWindow((count, period_ms / 1000), spent, paced), random.choice([0, 0.1, 1, count, 2 * count])
        now_ms += random.choice([0, 0, 1, period_ms // 7])
        due_ms = window.due_ms(cost, unspent_cost := sum(each[1] for each in unspent), now_ms)
        if due_ms is None or (unspent and random.random() < 0.4):
            granted_ms, cost = unspent.pop(random.randrange(len(unspent)))
            if random.random() < 0.1:
                window.on_unused(cost)
                grants.remove((granted_ms, cost))
            else:
                window.on_spent(cost, now_ms)
                tries.append((random.choice([granted_ms, now_ms]), cost))
        else:
            assert due_ms <= now_ms + period_ms + 1
            now_ms = max(now_ms, ceil(due_ms))
            assert window.due_ms(cost, unspent_cost, now_ms) <= now_ms
            window.on_granted(cost, now_ms)
            unspent.append((now_ms, cost))
            grants.append((now_ms, cost))
    for events in (grants, tries):
        for start_ms, _ in events:
            costs = [min(cost, count) for time_ms, cost in events if start_ms <= time_ms < start_ms + period_ms]
            assert sum(costs) <= count + 1e-6
