"""Answers of an inspector to requests about workers, from the dashboard and the command ``call``.

    ("store",)                      the node's commits and backlog, and its KindCounts: see worker_counts.py
    ("instance", kind, key)         whether the worker runs here, its shard, and its last crash here
    ("saved", kind, key)            see saved_worker.py
    ("work counts", kind, ...)      its jobs and mail, also as "work lists": see surveys.py
    ("work kinds",)                 the kinds in the store, if the answer to "store" has said "surveys_any"
    ("find", text)                  the saved workers with this key, or KIND/KEY
    ("call text", kind, key, ...)   calls the worker, as a handle of ``Workers`` does: see typed_arguments.py

Only a call starts a worker. Each answer is a dict of plain values; one that has failed has a "problem".
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any, cast

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.core import STATE_WRITER, CallMethod, CastMethod, current_scheduler
from zmqcluster.durable.indexes.maintenance import hosted_classes
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.durable.state.state_writer import StateWriter, current_writer
from zmqcluster.durable.workers.call import WorkerCall
from zmqcluster.durable.workers.directory import SwitchingLayout
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.durable.workers.shards import ShardedLayout
from zmqcluster.durable.workers.starter import Layout, WorkerStarter, WorkerVia
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.errors import ClusterError, NoProcessError, NoSuchMethod, UsageError
from zmqcluster.native.annotations import signature
from zmqcluster.native.codec import encode_noted
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key
from zmqcluster.support.secret_text import masked_text
from zmqcluster.tools.monitoring.recent_events import RECENT_EVENTS
from zmqcluster.tools.monitoring.shown_values import ShownValues, sendable
from zmqcluster.tools.monitoring.typed_arguments import refusal, typed_arguments
from zmqcluster.tools.monitoring.worker_counts import kind_counts
from zmqcluster.tools.monitoring.workers.repair_commands import commands_for_all, limit_commands
from zmqcluster.tools.monitoring.workers.saved_limit import SavedHolder, SavedLimit, read_holders
from zmqcluster.tools.monitoring.workers.saved_worker import load_saved, saved_worker, shown_job, shown_letter
from zmqcluster.tools.monitoring.workers.surveys import (
    SHOWN_MAX,
    Overdue,
    Survey,
    hosted_kinds,
    kind_lists_of,
    surveys_of,
)
from zmqcluster.tools.monitoring.workers.waiting_mail import MAIL_STATUSES
from zmqcluster.values.converter import Misfit

log = logging.getLogger("zmqcluster.node")

Fields = dict[str, Any]
READ_S_MAX = 3.0

COUNTS_WAIT_S, LISTS_WAIT_S = 0.3, 2.0
COUNTING = "they are being counted"


async def answer(request: tuple[Any, ...]) -> Fields:
    """Return the answer to one of the requests above."""
    match request:
        case ("store",):
            return _store()
        case ("instance", str(kind), str(key)):
            return _instance(Key(kind, key))
        case ("saved", str(kind), str(key)):
            return await _read(lambda: _saved(Key(kind, key)))
        case ("work kinds",):
            return await work_kinds()
        case ("work counts", str(kind), int(incidents)):
            return await work_counts(kind, incidents)
        case ("work lists", str(kind), int(incidents)):
            return await _read(lambda: work_lists(kind, incidents))
        case ("find", str(text)):
            return await _read(lambda: _find(text)) if _starters() else {"found": []}
        case (
            "call text",
            str(kind),
            str(key),
            str(method),
            tuple(arguments),
            dict(keywords),
            bool(is_cast),
            float(limit_s),
        ):
            try:
                return await _call(Key(kind, key), method, arguments, keywords, is_cast, limit_s)
            except Exception as error:  # also those that the method declares
                is_ours = isinstance(error, ClusterError)
                return {"problem": sendable(str(error) if is_ours else f"{type(error).__name__}: {error}")}
    return {"problem": f"{node().name} does not know this request"}


def _starters() -> dict[str, WorkerStarter]:
    wakers = current_scheduler().node_local.get(WAKERS, {})
    return {kind: waker.starter for kind, waker in sorted(wakers.items()) if waker.starter is not None}


def _writer() -> StateWriter | None:
    writer: StateWriter | None = current_scheduler().node_local.get(STATE_WRITER)
    return writer


def _store() -> Fields:
    hosts = _starters()
    kinds = [each._asdict() for each in kind_counts(current_scheduler()) if each.kind in hosts]
    if (writer := _writer()) is None:
        return {"kinds": kinds, "store": None}
    store = writer.store
    is_ours = type(store).__module__.startswith("zmqcluster.stores.") and type(store).__repr__ is not object.__repr__
    return {
        "kinds": kinds,
        "store": repr(store) if is_ours else type(store).__name__,  # the repr of another may have a password
        "trouble": sendable(masked_text(writer.problem())),
        "surveyed": {kind: incidents_count(kind) for kind in hosted_kinds(current_scheduler())},
        "allows_values": node().inspect_values,
        "backlog": writer.backlog_count,
        **_recent_commits(writer),
    }


def _recent_commits(writer: StateWriter, span_s: float = 60.0) -> Fields:
    """Sum up the last transactions of the node. The times are None without one in ``span_s``."""
    now_s = writer.now_s()
    recent = [commit for commit in writer.commits if now_s - commit[1] < span_s]
    if len(recent) == writer.commits.maxlen:
        span_s = max(now_s - recent[0][0], 0.001)
    times_s = sorted(ended_s - began_s for began_s, ended_s, _ in recent)
    return {
        "changes_per_s": sum(count for _, _, count in recent) / span_s,
        "median_s": times_s[len(times_s) // 2] if times_s else None,
        "slowest_s": max(times_s, default=None),
    }


def _server_class(key: Key) -> type[Any] | None:
    if (starter := _starters().get(key.kind)) is not None:
        return starter.server
    state = None if (writer := _writer()) is None else writer.instance_of(key)
    server = None if state is None else current_scheduler().server_of(state.pid)
    return None if server is None else type(server)


def _instance(key: Key) -> Fields:
    """``found_on`` is from the registry, which also knows the workers on nodes that do not answer."""
    scheduler, server, starter = current_scheduler(), _server_class(key), _starters().get(key.kind)
    state = None if (writer := _writer()) is None else writer.instance_of(key)
    process = None if state is None else scheduler.describe(state.pid)
    events = scheduler.node_local.get(RECENT_EVENTS)
    crash = None if events is None else events.last_crash(key)
    pid = None if starter is None else ClusterRegistry(key.kind).whereis(key.name)
    return {
        "server": None if server is None else server.__name__,
        "allows_values": node().inspect_values,
        "found_on": None if pid is None else str(pid.node),
        "shard": None if starter is None else _shard(starter.layout, key.name),
        "process": process and {name: process[name] for name in ("status", "queued", "current")},
        "crash": crash and asdict(crash),
    }


def _shard(layout: Layout, key: str) -> Fields | None:
    """``node`` is None if the shard does not run."""
    layout = layout.layout_of(key) if isinstance(layout, SwitchingLayout) else layout
    if not isinstance(layout, ShardedLayout):
        return None
    node_name = layout.node_of(key)
    return {"number": layout.shard_of(key), "count": layout.shards, "node": node_name and str(node_name)}


async def _read(read: Callable[[], Awaitable[Fields]]) -> Fields:
    """Nothing is asked of a store that is in trouble, because requests would pile up."""
    writer = current_writer()
    if not writer.is_late:
        try:
            async with asyncio.timeout(READ_S_MAX):
                return await read()
        except TimeoutError:
            pass
        except Exception as error:
            if writer.may_log(_read):
                log.exception("the saved state of a worker cannot be inspected")
            return {"problem": f"Reading the store failed with {type(error).__name__}: see the log of {node().name}."}
    return {
        "problem": sendable(masked_text(writer.problem())) or f"The store has not answered within {READ_S_MAX:g} s."
    }


async def _saved(key: Key) -> Fields:
    if (server := _server_class(key)) is None:
        return {"problem": f"{node().name} no longer runs workers of this kind."}
    return await saved_worker(key, ShownValues(server, is_allowed=node().inspect_values))


async def _find(text: str) -> Fields:
    """KIND/KEY is found even without a state, because mail may wait for it."""
    found = []
    for kind in _starters():
        if text.startswith(f"{kind}/") and (name := text.removeprefix(f"{kind}/")):
            found.append([kind, name])
        if (await load_saved(Key(kind, text))).state is not None:
            found.append([kind, text])
    return {"found": found}


async def _call(
    key: Key, name: str, arguments: tuple[Any, ...], keywords: Fields, is_cast: bool, limit_s: float
) -> Fields:
    """The reply is encoded with its notes, so that a caller without its classes can read it."""
    if (starter := _starters().get(key.kind)) is None:
        raise NoProcessError(f"{key.kind}/{key.name}")
    via = WorkerVia(*key)
    method = getattr(starter.server, name, None)
    if not isinstance(method, CallMethod | CastMethod):
        raise NoSuchMethod(starter.server.__name__, "call or cast", name)
    if isinstance(method, CastMethod) != is_cast:
        raise UsageError(f"{name} is a call: omit --cast" if is_cast else f"{name} is a cast: add --cast")
    try:
        signature(method.function).bind(None, *arguments, **keywords)
    except TypeError as error:
        raise UsageError(f"{starter.server.__name__}.{name} was not called: {error}") from None
    remarks: list[str] = []
    try:
        arguments, keywords = typed_arguments(method.function, starter.server, arguments, keywords, remarks.append)
    except Misfit as misfit:
        return refusal(f"{starter.server.__name__}.{name}", misfit)
    if isinstance(method, CastMethod):
        await starter.start(key.name, limit_s)  # so that the caller learns of a worker that cannot start
        current_send_queue().cast(via, starter, name, arguments, keywords)
        return {"remarks": remarks}
    reply = await WorkerCall(starter, method.bind(via)).within(limit_s)(*arguments, **keywords)
    return {"reply": encode_noted(reply)[0], "remarks": remarks}


# --- open work


def incidents_count(kind: str) -> int:
    """Return how often a job of this node has failed or was held, or a letter was parked."""
    node_local = current_scheduler().node_local
    jobs, waker = node_local.get(NODE_JOBS), node_local.get(WAKERS, {}).get(kind)
    of_jobs = 0 if jobs is None else jobs.events[kind, "failed"] + jobs.events[kind, "waiting"]
    return of_jobs + (0 if waker is None else waker.parked_count)


async def work_kinds() -> Fields:
    """Return the kinds in the store. Some may have work, and no node that runs it."""
    lists = kind_lists_of(current_scheduler())
    await lists.refresh(COUNTS_WAIT_S)
    if lists.last is None:
        return {"problem": lists.problem or COUNTING}
    return {"stored": lists.last.kinds, "age_s": lists.age_s}


async def work_counts(kind: str, incidents: int) -> Fields:
    """``tries`` is the highest number among the first retrying jobs."""
    survey, fields = await _last(kind, incidents, COUNTS_WAIT_S)
    if survey is not None:
        fields |= {"counts": survey.counts, "tries": max((job.tries for _, job in survey.jobs["retrying"]), default=0)}
        fields["lower_bounds"] = survey.lower_bounds
        fields["killers"] = {status: killer._asdict() for status, killer in survey.killers.items()}
        fields["limit"] = survey.limit and _shown_limit(survey.limit)
    return fields


async def work_lists(kind: str, incidents: int) -> Fields:
    """Return a group for each status that occurs, with its first jobs or letters."""
    survey, fields = await _last(kind, incidents, LISTS_WAIT_S)
    if survey is None:
        return fields
    values = _values_of(kind)
    items = {
        status: [{"key": name, **shown_job(Key(kind, name), job, values)} for name, job in jobs]
        for status, jobs in survey.jobs.items()
    }
    store = cast("RowStore", current_writer().store)
    items["overdue"] = [_shown_overdue(each, values) for each in survey.overdue]
    for status in filter(survey.counts.get, MAIL_STATUSES):
        letters = await survey.mail.first_letters(store, status, SHOWN_MAX)
        items[status] = [{"key": each.to.name, **await shown_letter(each, values)} for each in letters]
    groups = {
        status: {"count": count, "items": items[status], "commands": commands_for_all(kind, status)}
        for status, count in survey.counts.items()
        if count
    }
    if (limit := survey.limit) is not None:
        holders = [_shown_holder(each) for each in await read_holders(store, limit.name, SHOWN_MAX)]
        fields["limit"] = {**_shown_limit(limit), "items": holders, "commands": limit_commands(limit.name)}
    return {**fields, "groups": groups, "lower_bounds": survey.lower_bounds, "hidden_by": values.hidden_by}


def _values_of(kind: str) -> ShownValues:
    """A class decides whether its values and errors are shown, so they are hidden on a node without it."""
    classes = hosted_classes().get(kind)
    return ShownValues(classes[-1].cls if classes else GenServer, is_allowed=bool(classes) and node().inspect_values)


def _shown_overdue(work: Overdue, values: ShownValues) -> Fields:
    job = work.job and shown_job(work.key, work.job, values)
    return {"key": work.key.name, "job": job, "alarm": work.alarm and work.alarm._asdict()}


def _shown_limit(limit: SavedLimit) -> Fields:
    plain = {name: getattr(limit, name) for name in ("name", "status", "holders", "backlog", "oldest_wait_s")}
    return {**plain, "settings": limit.shown_settings()}


def _shown_holder(holder: SavedHolder) -> Fields:
    values = _values_of(holder.kind)
    job = holder.job and shown_job(Key(holder.kind, holder.key), holder.job, values)
    group = "" if values.hidden_by else holder.group
    return {**holder._asdict(), "step": sendable(holder.step), "group": group, "job": job}


async def _last(kind: str, incidents: int, wait_s: float) -> tuple[Survey | None, Fields]:
    surveys = surveys_of(current_scheduler(), kind)
    surveys.on_incidents(incidents)
    await surveys.refresh(wait_s)
    if surveys.last is None or surveys.is_outdated:
        return None, {"problem": surveys.problem or COUNTING}
    return surveys.last, {"age_s": surveys.age_s}
