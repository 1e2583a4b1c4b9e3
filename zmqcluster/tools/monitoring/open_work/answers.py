"""The answers about open work that tools/monitoring/worker_requests.py gives to a dashboard."""

from typing import Any, cast

from zmqcluster.core import current_scheduler
from zmqcluster.durable.indexes.maintenance import hosted_classes
from zmqcluster.durable.jobs.pool import NODE_JOBS
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.waker import WAKERS
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key
from zmqcluster.tools.monitoring.open_work.overdue_work import Overdue
from zmqcluster.tools.monitoring.open_work.repair_commands import commands_for_all, limit_commands
from zmqcluster.tools.monitoring.open_work.saved_holder import SavedHolder, read_holders
from zmqcluster.tools.monitoring.open_work.saved_limit import SavedLimit
from zmqcluster.tools.monitoring.open_work.survey import SHOWN_MAX, Survey
from zmqcluster.tools.monitoring.open_work.surveys import kind_lists_of, surveys_of
from zmqcluster.tools.monitoring.open_work.waiting_mail import MAIL_STATUSES
from zmqcluster.tools.monitoring.saved_worker import shown_job, shown_letter
from zmqcluster.tools.monitoring.shown_values import ShownValues, sendable

Fields = dict[str, Any]
COUNTS_WAIT_S, LISTS_WAIT_S = 0.3, 2.0
COUNTING = "they are being counted"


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
