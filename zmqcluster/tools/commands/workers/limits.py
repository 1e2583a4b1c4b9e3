"""``limits``: list the limits, show the holders of one, and change its settings. It needs only the store.

$ python -m zmqcluster limits models --set running=0 --store shop.db
LIMIT   STATUS  HOLDERS  BACKLOG  OLDEST WAIT  SETTINGS
models  paused  50       1,200    2m 03s       running=0 (code: 50), rate=600/60
"""

import argparse
import asyncio
from collections.abc import Iterator
from dataclasses import asdict
from functools import partial
from typing import Any

from zmqcluster.durable.limits.settings import SHOWN_HOLDERS_MAX, LimitSettings, checked_settings, key_of_limit
from zmqcluster.durable.mail.letter import describe
from zmqcluster.errors import ConfigError
from zmqcluster.stores.row_store import RowStore, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.commands.chosen_store import add_store, run_with_store
from zmqcluster.tools.commands.command import (
    DONE,
    FAILED,
    Command,
    Options,
    json_or_text,
    non_negative,
    print_remark,
    print_text,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.commands.workers.readable import job_lines
from zmqcluster.tools.commands.workers.repair_letters import POLL_S, WAIT_S, RepairLetters
from zmqcluster.tools.monitoring.text_table import columns, count, duration
from zmqcluster.tools.monitoring.workers.saved_limit import (
    READ_MAX,
    SavedHolder,
    SavedLimit,
    UnaskedBacklog,
    limit_name,
    read_holders,
    read_limit,
    read_reservations,
)

Override = tuple[dict[str, Any], list[str]]  # the arguments of LimitServer.override
HEADER = ("LIMIT", "STATUS", "HOLDERS", "BACKLOG", "OLDEST WAIT", "SETTINGS")
STALLED = "zmqcluster: {!r} has work, and no node runs it: start one that has this Limit, or see the logs of the nodes"
QUEUED = "the change is not in force yet. It is stored, and applied when a node runs the limit: see mail {}"
UNSURE = "zmqcluster: the command has ended early, and the change may still be applied: see mail {}"


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("name", nargs="?", type=utf_8_text, help="name of one limit, which is shown with its holders")
    about = "replace settings of the code, such as running=0, running_per_group=none or rate=600/60"
    options.add_argument("--set", nargs="+", action="extend", metavar="SETTING=VALUE", help=about)
    about = "return to the settings of the code: to these, or to all"
    options.add_argument("--reset", nargs="*", action="extend", metavar="SETTING", help=about)
    about = f"seconds to wait until a change is in force; default: {WAIT_S:g}"
    options.add_argument("--timeout", type=non_negative, default=WAIT_S, help=about)
    options.add_argument("--json", action="store_true", help="print a line of JSON for each limit")
    add_store(options)


def _perform(options: Options) -> int:
    override = _override(options)
    return run_with_store(partial(_with_store, override), options, only_reads=override is None)


def _override(options: Options) -> Override | None:
    if options.set is None and options.reset is None:
        return None
    if options.name is None:
        raise ConfigError("change which limit? write its name first, such as: limits models --set running=0")
    all_names = LimitSettings.__annotations__
    resets = () if options.reset is None else checked_settings(dict.fromkeys(options.reset or all_names))
    return checked_settings(dict(map(_setting, options.set or ()))), [*resets]


def _setting(text: str) -> tuple[str, Any]:
    name, _, value = text.partition("=")
    if value.lower() == "none":
        return name, None
    numbers = tuple(map(json_or_text, value.split("/")))
    if len(numbers) != (2 if name == "rate" else 1) or not all(isinstance(each, int | float) for each in numbers):
        raise ConfigError(f"--set takes such as running=5, running=none or rate=600/60 (seconds), not {text!r:.80}")
    return name, numbers if name == "rate" else numbers[0]


async def _with_store(override: Override | None, any_store: Store, options: Options) -> int:
    if (store := await row_store_of(any_store)) is None or (kinds := getattr(store, "kinds", None)) is None:
        raise ConfigError(f"the limits of {any_store!r} cannot be listed: that needs SQLite or PostgreSQL")
    unasked = UnaskedBacklog(now_ms())
    await unasked.read(store)
    limits = {}
    for name in sorted({*filter(None, map(limit_name, await kinds())), *unasked.starts}):
        limit = await read_limit(store, name, now_ms())
        if limit.declared or (name in unasked.starts and override is None):
            limits[name] = unasked.added_to(limit)
    if options.name is None:
        _print([*limits.values()], options)
        _print_unasked(unasked)
        return DONE
    if options.name not in limits:
        print_remark(f"zmqcluster: {store!r} has no limit {options.name!r}. It has: {', '.join(limits) or 'none'}")
        return FAILED
    if override is None:
        holders = await read_holders(store, options.name, SHOWN_HOLDERS_MAX)
        reserved = await read_reservations(store, options.name, SHOWN_HOLDERS_MAX)
        _print_with_holders(limits[options.name], holders, reserved, options)
        _print_unasked(unasked, options.name)
        return DONE
    problem = await _change(store, key_of_limit(options.name), override, options.timeout)
    unasked = UnaskedBacklog(now_ms())
    await unasked.read(store)
    _print([unasked.added_to(await read_limit(store, options.name, now_ms()))], options)
    print_remark(problem or "the change is in force. What runs is not stopped")
    return FAILED if problem and options.timeout else DONE


async def _change(store: RowStore, key: Key, override: Override, timeout_s: float) -> str:
    """Return why it is not in force, or "". The limit consumes the letter in the commit that has the new settings."""
    letters, now_s = RepairLetters(store, key.kind), asyncio.get_running_loop().time
    letter, deadline_s = letters.make_call(key, "override", override, {}), now_s() + timeout_s
    try:
        await letters.commit([letter])
        await letters.close()
        while now_s() < deadline_s:
            await asyncio.sleep(POLL_S)
            if (stored := (await letters.stored()).get(letter.id)) is None:
                return ""
            if stored.due_ms is None and await store.replace_letter(stored, None):
                return f"the limit has refused the change: {describe(stored).problem}"
    except BaseException:
        print_remark(UNSURE.format(key.kind))
        raise
    return QUEUED.format(key.kind)


def _print(limits: list[SavedLimit], options: Options, **more: Any) -> None:
    if not limits:
        print_remark("no limit has run on this store")
    elif not options.json:
        print_text(*columns(HEADER, [*map(_row, limits)]))
    for limit in limits:
        if options.json:
            print(to_json({**limit._asdict(), "status": limit.status, **more}))
        if limit.is_stalled:
            print_remark(STALLED.format(limit.name))


def _print_unasked(unasked: UnaskedBacklog, wanted: str | None = None) -> None:
    for name, starts_count in sorted(unasked.starts.items()):
        if wanted in (None, name):
            print_remark(f"{starts_count:,} in the backlog of {name!r} have not started: see the command jobs")
    for kind, starts_count in sorted(unasked.unnamed.items()):
        print_remark(f"{starts_count:,} job(s) of {kind!r} have not started, and are in no backlog yet")
    if not unasked.is_complete:
        print_remark(f"only {READ_MAX:,} stored messages were read, so a backlog may be longer")


def _row(limit: SavedLimit) -> tuple[str, ...]:
    wait = duration(limit.oldest_wait_s or None)
    return limit.name, limit.status, count(limit.holders), count(limit.backlog), wait, limit.shown_settings()


def _print_with_holders(
    limit: SavedLimit, holders: list[SavedHolder], reserved: list[SavedHolder], options: Options
) -> None:
    _print([limit], options, oldest_holders=[*map(_fields, holders)], reservations=[*map(_fields, reserved)])
    lines = [line for each in holders for line in _holder_lines(each, "permit", "granted")]
    lines += [line for each in reserved for line in _holder_lines(each, "reservation", "made")]
    if lines and not options.json:
        print_text("", *lines)
    if limit.holders > len(holders) == SHOWN_HOLDERS_MAX:
        print_remark(f"the first {len(holders)} holders are shown")


def _fields(holder: SavedHolder) -> dict[str, Any]:
    return {**holder._asdict(), "job": holder.job and asdict(holder.job)}


def _holder_lines(holder: SavedHolder, noun: str, verb: str) -> Iterator[str]:
    ended = f"{holder.key!r}  {holder.job_id}  has ended, or its state is corrupt"
    head, *details = [ended] if holder.job is None else job_lines(holder.key, holder.job)
    yield f"{holder.kind} {head}"
    purpose = f"step {holder.step!r}" if holder.step else "the whole job"
    group = f", group {holder.group!r}" if holder.group else ""
    yield f"    {noun} for {purpose}{group}, {verb} {duration((now_ms() - holder.since_ms) / 1000)} ago"
    yield from details


LIMITS = Command("list the concurrency and rate limits; show or change one", _configure, _perform)
