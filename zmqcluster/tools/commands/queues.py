"""``queues``: list the stored queues of ``enqueue`` and ``consume``, repair their messages, and change or delete one.

$ python -m zmqcluster queues --store docs.db
SCOPE  QUEUE    WAITING  RUNNING  FAILED  OLDEST  ORDERED  TOPICS
docs   workers  12       3        1       0m 04s  no       documents.*

It uses only the store, which it neither creates nor migrates. Consumers find a change at their next poll.
"""

import argparse
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from typing import Any

from zmqcluster.bus.checks import checked_filters
from zmqcluster.bus.stored_queues.control import cancel_and_warn, finish_backfill
from zmqcluster.bus.stored_queues.leases import HEARTBEAT_S, node_of_holder
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.native.codec import ENUM_HEADER
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.stores.open_store import COPIES
from zmqcluster.stores.queues import repairs, summary
from zmqcluster.stores.queues.database import QueueDatabase
from zmqcluster.stores.queues.progress import QueueCounts
from zmqcluster.stores.queues.records import FAILED, ORIGIN_HEADER, PAUSED, RUNNING, WAITING, QueueDefinition
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.stores.queues.summary import QueuedTask
from zmqcluster.stores.store import Store
from zmqcluster.support.constants import QUEUE_COUNT_MAX
from zmqcluster.tools.commands.chosen_store import run_with_store, store_name
from zmqcluster.tools.commands.command import DONE, Command, Options, print_remark, print_text, to_json, utf_8_text
from zmqcluster.tools.monitoring.readable_state import readable_value, shown
from zmqcluster.tools.monitoring.shown_values import masked, sendable, written
from zmqcluster.tools.monitoring.text_table import capped_count, columns, duration, listed

ALL = "all"
DELAYED = "delayed"
ERRORS_OF_EACH_MAX = 5  # in the list of all queues
ERRORS_OF_ONE_MAX = 1_000
RUNNING_MAX = 1_000
NAMES_MAX = 10
HEADER = ("SCOPE", "QUEUE", "WAITING", "RUNNING", "FAILED", "OLDEST", "ORDERED", "TOPICS")


def _configure(options: argparse.ArgumentParser) -> None:
    add_text = partial(options.add_argument, type=utf_8_text)
    add_flag = partial(options.add_argument, action="store_const", const=True)
    add_text("--scope", help="the scope of a Bus; default: all")
    add_text("--queue", help="the name of a stored queue; default: all")
    options.add_argument("--json", action="store_true", help="print a line of JSON for each queue or message")
    add_text(
        "--list",
        metavar="STATE",
        choices=QueueCounts._fields,
        help="print the ids, topics and due times of the waiting, delayed, running or failed messages of --queue",
    )
    add_text("--show", metavar="ID", help="print a message with its value and its last traceback")
    add_text(
        "--retry",
        metavar="ID",
        help=f"run a failed message again; '{ALL}' is each one of --queue; "
        f"'{DELAYED}' ends the backoff of each message of --queue that waits for a retry",
    )
    add_text("--drop", metavar="ID", help=f"remove a failed message from its queue; '{ALL}' is each one of --queue")
    add_text("--cancel", metavar="ID", help="remove a message from --queue, unless it is running")
    add_flag("--purge", help="remove all waiting and delayed messages from --queue")
    add_text("--drop-unmatched", metavar="PATTERN", help="delete these messages of --scope if no queue has them")
    add_text("--topic", action="append", help="replace the topics of --queue, for later messages; may be repeated")
    options.add_argument("--ordered", action=argparse.BooleanOptionalAction, help="change this setting of --queue")
    add_flag("--delete", help="delete --queue and its unfinished messages; --topic creates it again, for later ones")
    options.add_argument("--store", help="as in zc.Bus(..., store=...); default: from the settings")
    options.set_defaults(node=None)


def _perform(options: Options) -> int:
    given = [name for name in ACTIONS if getattr(options, name) is not None]
    if len({ACTIONS[name] for name in given}) > 1:
        raise ConfigError(f"{listed(['--' + name.replace('_', '-') for name in given])} need separate commands")
    if store_name(options) in (None, COPIES):
        raise ConfigError("which store? write --store docs.db or --store postgresql://..., or set ZMQCLUSTER_STORE")
    action = ACTIONS[given[0]] if given else _list

    async def with_store(store: Store, _: Options) -> int:
        queues = QueueStore(store)
        try:
            if not await queues.open(may_migrate=False):
                raise ConfigError(f"{store!r} has no stored queues: no program has used enqueue or consume with it")
            await action(queues.synced, options)
        finally:
            await queues.close()
        return DONE

    return run_with_store(with_store, options, only_reads=True)


# --- selecting


async def _selected(database: QueueDatabase, options: Options) -> list[QueueDefinition]:
    queues = await summary.all_queues(database, with_deleted=options.topic is not None)
    found = [each for each in queues if options.scope in (None, each.scope) and options.queue in (None, each.name)]
    if not found and options.queue is not None:
        raise ConfigError(f"there is no such queue. The store has {_names(queues)}")
    return found


async def _named_queue(database: QueueDatabase, options: Options) -> QueueDefinition:
    queues = await _selected(database, options)
    if options.queue is None or len(queues) > 1:
        raise ConfigError(f"which queue? write --scope and --queue. The store has {_names(queues)}")
    return queues[0]


async def _with_id(database: QueueDatabase, options: Options, wanted: str) -> list[tuple[QueueDefinition, QueuedTask]]:
    queues = await _selected(database, options)
    found = [(queue, task) for queue in queues for task in await summary.tasks_with_id(database, queue, wanted)]
    if not found:
        raise UsageError(f"no message has the id {wanted!r}; it may have been handled")
    return found


def _names(queues: list[QueueDefinition]) -> str:
    return listed([f"{each.name!r} in {each.scope!r}" for each in queues] or ["none"], NAMES_MAX)


# --- reading


async def _list(database: QueueDatabase, options: Options) -> None:
    rows = []
    delayed_lines = []
    error_lines = []
    running_lines = []
    errors_max = ERRORS_OF_EACH_MAX if options.queue is None else ERRORS_OF_ONE_MAX
    for queue in await _selected(database, options):
        counts = await summary.count_queue(database, queue)
        tasks = await summary.tasks_with_errors(database, queue, errors_max)
        if options.json:
            fields = {"scope": queue.scope, "queue": queue.name, "topics": queue.topics, "ordered": queue.is_ordered}
            print(to_json({**fields, **counts._asdict(), "errors": [_fields(queue, task) for task in tasks]}))
        rows.append(_row(queue, counts))
        if counts.delayed:
            total = capped_count(counts.delayed, QUEUE_COUNT_MAX)
            delayed_lines += ["", f"{_names([queue])} also has {total} delayed message(s), which are not due yet."]
        if tasks:
            error_lines += ["", f"The first errors of {_names([queue])}:", *(f"  {_line(task)}" for task in tasks)]
        if options.queue is not None and not options.json:
            running_lines += await _running_lines(database, queue)
    if not rows:
        print_remark("no such queue is stored")
    elif not options.json:
        print_text(*columns(HEADER, rows), *delayed_lines, *running_lines, *error_lines)
    if options.queue is None:
        _print_unmatched(await summary.count_unmatched(database), options)
    if (delayed_lines or error_lines) and not options.json:
        print_remark("")  # or a hint looks like a part of the last error
    if delayed_lines and not options.json:
        print_remark("--queue NAME --list delayed prints the delayed messages")
    if error_lines:
        print_remark("--show ID prints a traceback; --retry ID and --drop ID resolve a failed message")


async def _running_lines(database: QueueDatabase, queue: QueueDefinition) -> list[str]:
    """A message that hangs has no error, so only these lines name it."""
    tasks = await summary.tasks_in_state(database, queue, RUNNING, RUNNING_MAX)
    lines = [f"  {task.id}  {task.topic}  on {node_of_holder(task.holder)}" for task in tasks]
    return ["", f"The running messages of {_names([queue])}, the oldest first:", *lines] if lines else []


def _row(queue: QueueDefinition, counts: summary.QueueSummary) -> list[str]:
    numbers = [capped_count(each, QUEUE_COUNT_MAX) for each in (counts.waiting, counts.running, counts.failed)]
    ordered = "yes" if queue.is_ordered else "no"
    topics = " ".join(queue.topics) or "(none: --delete has not finished)"
    return [queue.scope, queue.name, *numbers, duration(counts.oldest_s) or "-", ordered, topics]


def _print_unmatched(unmatched: summary.UnmatchedMessages, options: Options) -> None:
    if not unmatched.total or (options.scope is not None and not unmatched.may_include(options.scope)):
        return
    if options.json:
        print(to_json({"unmatched": unmatched.total, "topics": unmatched.topics}))
        return
    total = capped_count(unmatched.total, QUEUE_COUNT_MAX)
    examples = [f"  {topic!r} in {scope!r}" for scope, topic in unmatched.topics]
    print_text("", f"No queue has matched {total} message(s) of this store, such as:", *examples)
    print_remark("they are kept for a new queue; --scope SCOPE --drop-unmatched PATTERN deletes them")


async def _list_messages(database: QueueDatabase, options: Options) -> None:
    """Print each page when it is read, so that a large backlog needs no memory."""
    queue = await _named_queue(database, options)
    listed_count = 0
    async for tasks in summary.pages_with_status(database, queue, options.list):
        listed_count += len(tasks)
        if options.json:
            print("\n".join(to_json(_fields(queue, task) | {"due": _due_time(task)}) for task in tasks))
        else:
            print_text(*map(_listed_line, tasks))
    print_remark(f"{listed_count:,} {options.list} message(s)")


def _listed_line(task: QueuedTask) -> str:
    details = [task.id, task.topic]
    if (due_time := _due_time(task)) is not None:
        details.append(f"due {due_time}")
    if task.state == RUNNING:
        details.append(f"on {node_of_holder(task.holder)}")
    if task.failed_count:
        details += [f"tries: {task.failed_count}", f"{task.error_line:.200}"]
    return "  ".join(details)


def _due_time(task: QueuedTask) -> str | None:
    """A message without a delay or a backoff has been due since it was enqueued."""
    return _utc_time(task.due_ms or task.time_ms) if task.state in (WAITING, PAUSED) else None


def _utc_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


async def _show(database: QueueDatabase, options: Options) -> None:
    for queue, task in await _with_id(database, options, options.show):
        content = await summary.read_content(database, task)
        if content is None:
            raise UsageError(f"the message {task.id!r} has just been handled")
        headers, encoded = content
        headers.pop(ENUM_HEADER, None)
        headers.pop(ORIGIN_HEADER, None)
        try:
            value = shown(masked(readable_value(encoded)))
        except DecodeError as error:
            value = f"(cannot be read: {error})"
        fields = _fields(queue, task) | {"headers": masked(headers), "value": value}
        if options.json:
            print(to_json(fields))
        else:
            traceback = [f"  {line}" for line in fields.pop("error").split("\n")]
            print_text(*(f"{name}: {sendable(written(each))}" for name, each in fields.items()), *traceback)


def _fields(queue: QueueDefinition, task: QueuedTask) -> dict[str, Any]:
    return {
        "scope": queue.scope,
        "queue": queue.name,
        "id": task.id,
        "topic": task.topic,
        "status": _status(task),
        "tries": task.failed_count,
        "publisher": task.publisher,
        "enqueued": _utc_time(task.time_ms),
        "error": task.error,
    }


def _status(task: QueuedTask) -> str:
    if task.state == WAITING and not task.is_due:
        return "delayed"
    return "retrying" if task.state == PAUSED else task.state


def _line(task: QueuedTask) -> str:
    return f"{task.id}  {_status(task):8}  {task.topic}  tries: {task.failed_count}  {task.error_line:.200}"


# --- changing


async def _retry(database: QueueDatabase, options: Options) -> None:
    if options.retry != DELAYED:
        await _resolve(database, options, drops=False)
    elif any([await summary.tasks_with_id(database, each, DELAYED) for each in await _selected(database, options)]):
        print_remark(f"a message has the id {DELAYED!r}, so this command concerns only that message")
        await _resolve(database, options, drops=False)
    else:
        await _end_backoffs(database, options)


async def _end_backoffs(database: QueueDatabase, options: Options) -> None:
    queue = await _named_queue(database, options)
    done_count = 0
    async for tasks in repairs.end_backoffs(database, queue):
        _print_changed(queue, tasks, options)
        done_count += len(tasks)
    print_remark(
        f"{done_count} message(s) are due now, which consumers notice within {HEARTBEAT_S:g} s; "
        "those that wait for their delay_s are left as they are"
    )


def _print_changed(queue: QueueDefinition, tasks: list[QueuedTask], options: Options) -> None:
    for task in tasks:
        if options.json:
            print(to_json(_fields(queue, task)))
        else:
            print_text(_line(task))


async def _resolve(database: QueueDatabase, options: Options, *, drops: bool) -> None:
    """Print each message that is changed, so that a dropped one is on record."""
    wanted = options.drop if drops else options.retry
    repair = repairs.drop_failed if drops else repairs.retry_failed
    # Without --queue, a repeated --drop would go on to another queue, which still retries that message.
    fails_paused = wanted != ALL and options.queue is not None

    async def apply(queue: QueueDefinition, numbers: list[int]) -> int:
        tasks = await repair(database, queue, numbers, fails_paused=fails_paused)
        _print_changed(queue, tasks, options)
        return len(tasks)

    if wanted == ALL:
        queue = await _named_queue(database, options)
        if await summary.tasks_in_state(database, queue, PAUSED, 1):
            print_remark(
                "messages that are still retrying are left as they are: each runs again after its backoff, "
                f"which --retry {DELAYED} ends"
            )
        done_count = sum([await apply(queue, numbers) async for numbers in repairs.failed_pages(database, queue)])
    else:
        done_count = await apply(*await _failed_with_id(database, options, wanted, fails_paused))
    print_remark(f"{done_count} message(s) {'dropped' if drops else 'retried'}")


async def _failed_with_id(
    database: QueueDatabase, options: Options, wanted: str, fails_paused: bool
) -> tuple[QueueDefinition, list[int]]:
    numbers: dict[QueueDefinition, list[int]] = {}
    found = await _with_id(database, options, wanted)
    for queue, task in found:
        if task.state == FAILED or (task.state == PAUSED and fails_paused):
            numbers.setdefault(queue, []).append(task.number)
    if not numbers:
        states = [f"In {queue.name!r}, {_progress(task)}" for queue, task in found[:NAMES_MAX]]
        raise UsageError(". ".join([f"the message {wanted!r} is not failed, so it is left as it is", *states]))
    if len(numbers) > 1:
        raise ConfigError(f"which queue? write --scope and --queue. It has failed in {_names(list(numbers))}")
    return numbers.popitem()


def _progress(task: QueuedTask) -> str:
    if task.state == RUNNING:
        return f"it is running on {node_of_holder(task.holder)}. If it hangs, give consume a timeout_s, which fails it"
    if task.state == PAUSED:
        return "it runs again after its backoff. To retry or drop it now, add --queue"
    return "it waits for a consumer" if task.is_due else "it is delayed"


async def _cancel(database: QueueDatabase, options: Options) -> None:
    queue = await _named_queue(database, options)
    await finish_backfill(database, queue)
    cancelled_count = await cancel_and_warn(database, queue, options.cancel, print_remark)
    if not cancelled_count:
        [(_, task), *_] = await _with_id(database, options, options.cancel)
        raise UsageError(f"the message {task.id!r} was not cancelled: {_progress(task)}")
    print_remark(f"{cancelled_count} message(s) cancelled")


async def _purge(database: QueueDatabase, options: Options) -> None:
    queue = await _named_queue(database, options)
    await finish_backfill(database, queue)
    purged_count = await repairs.purge(database, queue)
    print_remark(f"{purged_count} message(s) purged; running and failed messages are left as they are")


async def _drop_unmatched(database: QueueDatabase, options: Options) -> None:
    if options.scope is None or options.queue is not None:
        raise ConfigError("--drop-unmatched needs --scope, and takes no --queue")
    [pattern] = checked_filters(options.drop_unmatched, "--drop-unmatched {!r}")
    dropped_count = await repairs.drop_unmatched(database, options.scope, partial(matches, pattern.text))
    print_remark(f"{dropped_count} message(s) dropped")


async def _change(database: QueueDatabase, options: Options) -> None:
    topics = None if options.topic is None else [each.text for each in checked_filters(options.topic, "--topic {!r}")]
    await repairs.change_queue(database, await _named_queue(database, options), topics, options.ordered)
    await _list(database, options)


async def _delete(database: QueueDatabase, options: Options) -> None:
    queue = await _named_queue(database, options)
    deleted_count = await repairs.delete_queue(database, queue)
    print_remark(f"the queue {_names([queue])} was deleted. {deleted_count} message(s) were unfinished")
    print_remark(
        "while its messages are retained, a consumer that starts raises ConfigError instead of running them again. "
        "--topic creates the queue again, for later messages"
    )
    print_remark("this frees no space yet: a running consumer of any queue deletes messages after their keep_s")


ACTIONS: dict[str, Callable[[QueueDatabase, Options], Awaitable[None]]] = {
    "show": _show,
    "list": _list_messages,
    "retry": _retry,
    "drop": partial(_resolve, drops=True),
    "cancel": _cancel,
    "purge": _purge,
    "drop_unmatched": _drop_unmatched,
    "topic": _change,
    "ordered": _change,
    "delete": _delete,
}

QUEUES = Command("list, change, purge or delete stored queues; retry, drop or cancel messages", _configure, _perform)
