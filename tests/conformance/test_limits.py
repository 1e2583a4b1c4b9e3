"""The figures in the tables of docs/reference/limits.md and docs/reference/bus-limits.md are those of the constants."""

import re
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
KIB, MIB = 2**10, 2**20


def of(place: str) -> float:
    """Return the constant ``module.NAME``; of a .pxi file, which exports none, from its source."""
    module, _, name = place.rpartition(".")
    if not module.startswith("native."):
        return float(getattr(import_module(f"zmqcluster.{module}"), name))
    source = (ROOT / "zmqcluster" / f"{module.replace('.', '/')}.pxi").read_text("utf-8")
    [value] = re.findall(rf"^(?:cdef \w+|   ) {name} = ([\d_. *]+)", source, re.MULTILINE)
    return float(eval(value))


def figures() -> dict[str, list[float]]:
    """Return the figures of each row in their order, by the beginning of its first column."""
    budget = of("support.constants.MAILBOX_BYTES_MAX") / MIB
    subscriber, postponed = of("runtime.subscribers.SUBSCRIBER_PERCENT"), of("otp.state_machine.POSTPONED_PERCENT")
    held = of("native.durable.held_replies.NODE_HELD_BYTES_MAX") / MIB
    casts = of("durable.workers.send_queue.BYTES_MAX") / MIB
    return {
        "one mailbox": [budget / 4, of("support.constants.SENDER_PAUSE_NS_MAX") / 1e9],
        "all mailboxes": [budget],
        "calls with a timeout": [of("native.process.load_shedding.STANDING_WAIT_S_MAX")],
        "the mailbox of a subscriber": [subscriber, round(budget * subscriber / 100)],
        "the mailboxes of many": [
            of("runtime.subscribers.NODE_PERCENT"),
            of("runtime.subscribers.READING_BYTES_MAX") / KIB,
            of("runtime.subscribers.CROWD_PERCENT"),
        ],
        "postponed events": [
            postponed,
            round(budget * postponed / 100),
            of("otp.state_machine.SAVED_BYTES_MAX") / MIB,
        ],
        "functions that run": [of("support.constants.REMOTE_CALLS_MAX"), budget],
        "requests that wait at one caller": [of("bus.services.caller.REQUESTS_PER_INSTANCE_MAX")],
        "requests that wait for one": [
            of("bus.services.instance.WAITING_MAX"),
            of("bus.services.instance.WAITING_BYTES_MAX") / MIB,
        ],
        "time for a stopping": [round(100 * of("runtime.lifecycle.shutdown.DRAIN_SHARE"))],
        "the value of an enqueued": [of("support.constants.MESSAGE_BYTES_MAX") / MIB],
        "the id of a message": [of("bus.checks.TOPIC_LENGTH_MAX")],
        "`delay_s` of a message": [of("runtime.wall_clock.DELAY_S_MAX") / (365 * 86_400)],
        "waiting, delayed and failed messages": [],
        "the stored error of an": [of("bus.stored_queues.retries.ERROR_LENGTH_MAX")],
        "unread items of a stream from a [service]": [of("core.STREAM_ITEMS_MAX"), of("core.STREAM_BYTES_MAX") / KIB],
        "unread items of a stream from a [server]": [
            of("otp.streams.source.BUFFERED_ITEMS_MAX"),
            of("otp.streams.source.BUFFERED_BYTES_MAX") / KIB,
        ],
        "outcomes of a task stream": [of("otp.task_stream.BUFFERED_MAX")],
        "shared memory of one": [
            of("network.transport.shared_memory.segments.SEGMENT_BYTES") / MIB,
            of("network.transport.shared_memory.arena.SLOTS_MAX"),
            of("network.transport.shared_memory.arena.SLOT_BYTES_MAX") / MIB,
            2 * of("network.transport.shared_memory.sharing.IDLE_MS") / 1000,
        ],
        "messages waiting for one peer": [
            of("support.constants.BUSY_BYTES") / MIB,
            of("support.constants.BUFFER_BYTES_MAX") / MIB,
            of("support.constants.UNACKED_MESSAGES_MAX"),
        ],
        "replies that wait for": [
            of("support.constants.BUFFER_BYTES_MAX") / MIB,
            (of("support.constants.BUFFER_BYTES_MAX") + of("support.constants.MESSAGE_BYTES_MAX")) / MIB,
            of("support.constants.LONG_ENVELOPE_BYTES") / 1024,
            of("support.constants.REPLIES_BYTES_MAX") / MIB,
        ],
        "broadcasts of one publisher": [
            of("support.constants.BUSY_BYTES") / MIB,
            of("runtime.broadcasts.link.PUBLISHER_BYTES_MAX") / MIB,
        ],
        "broadcasts of all publishers": [
            of("support.constants.WINDOW_BYTES_MAX") / MIB,
            of("runtime.broadcasts.link.PACING_BYTES_MAX") / MIB,
            of("runtime.broadcasts.link.EXCUSED_BYTES_MAX") / MIB,
        ],
        "history of the messages": [
            of("bus.endpoint.HISTORY_BYTES") / MIB,
            of("support.constants.LONG_ENVELOPE_BYTES") / KIB,
        ],
        "topics whose last message": [
            of("native.bus.sinks.REMEMBERED_TOPICS_MAX"),
            of("native.bus.sinks.REMEMBERED_PUBLISHERS_MAX"),
        ],
        "new messages of one publisher": [of("runtime.broadcasts.replay.recovery.HELD_BYTES_MAX") / MIB],
        "first messages of": [
            of("runtime.broadcasts.protocol.first_broadcasts.SCOPE_BYTES_MAX") / MIB,
            of("runtime.broadcasts.protocol.first_broadcasts.BYTES_MAX") / MIB,
        ],
        "a topic or pattern of a Bus": [of("bus.checks.TOPIC_LENGTH_MAX")],
        "topics and patterns of one": [of("bus.checks.FILTERS_MAX")],
        "topics for whose `subscribers`": [of("runtime.broadcasts.attendance.INQUIRIES_MAX")],
        "messages of one Bus": [of("bus.outbox.OUTBOX_MAX"), of("bus.outbox.OUTBOX_BYTES_MAX") / MIB],
        "the send buffer, when": [of("bus.outbox.RESERVE_MAX"), of("bus.outbox.RESERVE_BYTES_MAX") / MIB],
        "unread messages of one sub": [
            of("bus.subscriptions.backlog.BACKLOG_MAX"),
            of("bus.subscriptions.backlog.BACKLOG_BYTES_MAX") / MIB,
        ],
        "messages with `wait=True`": [of("core.CREDIT_WINDOW_BYTES") / MIB],
        "overflow of one subscription": [
            of("bus.subscriptions.backlog.BACKLOG_BYTES_MAX") / MIB * share
            for overflow in [of("runtime.broadcasts.back_pressure.subscriber.OVERFLOW_SHARE")]
            for share in (1.5 * overflow, 0.5 * overflow)
        ],
        "unread messages of a subscription with": [
            of("bus.subscriptions.backlog.BACKLOG_MAX"),
            of("bus.subscriptions.backlog.BACKLOG_BYTES_MAX") / MIB,
        ],
        "all messages with `wait=True`": [
            of("runtime.broadcasts.back_pressure.subscriber.PROTECTED_BYTES_MAX") / MIB,
            of("core.CREDIT_WINDOW_BYTES") / MIB,
        ],
        "unread messages of all Buses": [
            of("bus.subscriptions.receiver.BUDGET_BYTES") / MIB / share
            for share in (1, of("bus.subscriptions.receiver.DROPPABLE_SHARE"))
        ],
        "the headers of a message": [of("bus.headers.HEADERS_BYTES_MAX") / 1024],
        "retained values of": [of("bus.retained.RETAINED_MAX"), of("bus.retained.RETAINED_BYTES_MAX") / MIB],
        "replaced retained values": [of("bus.retained.REPLACED_BYTES_MAX") / MIB],
        "time for a queue group": [of("bus.subscriptions.queue_receiver.DRAIN_S_MAX")],
        "combinations of queue group and topic for": [of("runtime.broadcasts.protocol.queue_table.QUEUES_MAX")],
        "combinations of queue group and topic that": [of("bus.queue_groups.ENDED_MAX") * each for each in (1, 2)],
        "messages waiting for a lost node": [of("runtime.connections.peer_connections.WAITING_BYTES_MAX") / KIB],
        "changes of groups": [
            of("network.protocol.replication.reader_window.SLOW_BYTES") / MIB,
            of("cluster.map_replica.PAUSE_S_MAX"),
        ],
        "held replies": [
            of("native.durable.held_replies.SERVER_HELD_BYTES_MAX") / MIB,
            held,
            of("durable.commit.store_requests.LATE_S"),
        ],
        "committed replies": [
            held,
            of("native.durable.held_replies.TURN_REPLY_BYTES") / MIB,
            of("native.durable.held_replies.BACKLOG_LATE_S"),
        ],
        "what one handler adds": [of("support.constants.COMMIT_BYTES_MAX") / MIB],
        "running callbacks": [
            of("durable.state.saved_state.RUNNING_MAX"),
            of("runtime.lifecycle.first_process.FINISH_S_MAX"),
        ],
        'requests to `"copies"`': [of("stores.copies.store.JOIN_S_MAX")],
        "unanswered requests to": [of("stores.copies.protocol.copy_requests.OPEN_REQUESTS_MAX")],
        "a row of": [
            of("durable.rows.collection.VALUE_BYTES_MAX") / MIB,
            of("durable.rows.stored_format.KEY_BYTES_MAX"),
        ],
        "the key of an [index": [
            of("durable.indexes.index.ATTRIBUTES_MAX"),
            of("durable.indexes.definition.VALUE_BYTES_MAX"),
        ],
        "one `code_change` in": [of("durable.indexes.saved_attributes.CODE_CHANGE_S")],
        "requests to start": [
            of("cluster.supervisor.loading_children.LATE_MAX"),
            of("cluster.supervisor.loading_children.WAITING_MAX"),
        ],
        "calls to `Workers`": [of("durable.workers.send_queue.CALLS_BYTES_MAX") / MIB],
        "casts to `Workers`": [
            of("durable.workers.send_queue.ROUTE_BYTES_MAX") / MIB,
            casts / 2,
            of("durable.workers.send_queue.PAUSE_S"),
        ],
        "uncommitted casts": [
            casts,
            of("durable.workers.send_queue.SHARED_BYTES_MAX") / MIB,
            of("durable.workers.send_queue.BURST_BYTES_MAX") / MIB,
        ],
        "large casts": [of("durable.workers.send_queue.SENT_BYTES_MAX") / 2 / MIB],  # arguments count twice
        "messages of `on_commit` and `enqueue` that are due": [of("durable.workers.waker.INBOX_MAX")],
        "messages of `enqueue` that wait": [of("durable.mail.enqueuer.WAITING_BYTES_MAX") / MIB],
        "arguments of one message": [of("support.constants.STATE_BYTES_MAX") / MIB],
        "senders whose first message": [of("durable.mail.inbox.HELD_SENDERS_MAX")],
        "keys in `start=`": [of("durable.workers.api.START_KEYS_MAX")],
        "workers whose failed starts": [
            of("durable.workers.waker.FAILING_MAX"),
            of("durable.workers.due_scan.SCAN_S"),
        ],
        "unfinished [jobs]": [of("durable.jobs.host.JOBS_MAX")],
        "jobs that run": [of("durable.jobs.pool.RUNNING_MAX"), of("durable.jobs.pool.QUEUED_MAX")],
        "the saved exception of a step": [
            of("durable.jobs.saved_errors.ATTRIBUTES_BYTES_MAX") / 1024,
            of("durable.jobs.saved_errors.ATTRIBUTES_BYTES_MAX") / 2 / 1024,
            of("durable.jobs.saved_errors.MEMBERS_MAX"),
        ],
        "the changes that steps make": [
            of("durable.jobs.row_format.VALUE_BYTES_MAX") / MIB,
            of("durable.jobs.changed_arguments.JOB_BYTES_MAX") / MIB,
        ],
        "steps of one job": [
            of("durable.jobs.steps.STEPS_MAX"),
            of("durable.jobs.steps.STEPS_BYTES_MAX") / MIB,
        ],
        "arguments of a Django": [of("django.records.JSON_BYTES_MAX"), of("django.execution.TRACEBACK_LENGTH_MAX")],
        "arguments of a job": [of("durable.jobs.row_format.VALUE_BYTES_MAX") / MIB],
        "casts of a job": [of("durable.jobs.attempt.HELD_CASTS_MAX")],
        "signals that a job keeps": [
            of("durable.jobs.signals.EARLY_MAX"),
            of("durable.jobs.row_format.VALUE_BYTES_MAX") / MIB,
            of("durable.jobs.signals.NAME_LENGTH_MAX"),
        ],
        "failed jobs": [of("durable.jobs.record.ERRORS_MAX")],
        "wake-ups that one node": [of("durable.workers.call.IN_FLIGHT_MAX")],
        "holders of a": [of("durable.limits.settings.HOLDERS_MAX"), of("durable.limits.settings.SHOWN_HOLDERS_MAX")],
        "jobs that keep their group": [of("durable.limits.settings.HOLDERS_MAX")],
        "the group and": [of("durable.limits.limit.GROUP_LENGTH_MAX"), of("durable.limits.backlog.PRIORITY_MAX")],
        "priorities for which": [of("durable.limits.backlog.CURSORS_MAX")],
        "outcomes of ended jobs": [of("durable.jobs.outcomes.KEPT_MS") / 1000],
        "replies that a server keeps": [
            of("durable.once.replies.WINDOW_S"),
            of("durable.once.replies.REPLIES_MAX"),
            of("durable.once.replies.SLICE_ROWS"),
        ],
        "counted topics": [
            of(f"native.scheduler.counts.{name}")
            for name in ("TALLIES_MAX", "TALLIED_NAME_LENGTH_MAX", "TALLIES_KEPT")
        ],
        "calls that hang": [of("tools.monitoring.traffic.node_counts.HANGS_MAX")],
        "what a node reports": [
            of(f"tools.monitoring.traffic.node_counts.{name}") for name in ("SCOPES_MAX", "ROWS_MAX")
        ],
        "the page of a worker": [
            *(of(f"tools.monitoring.workers.saved_worker.{n}") for n in ("JOBS_SHOWN", "ROWS_SHOWN", "LISTED_MAX")),
            of("tools.monitoring.shown_values.VALUE_BYTES_MAX") / 1024,
            of("tools.monitoring.shown_values.TEXT_CHARS_MAX"),
        ],
        "messages of one kind that are counted": [of("tools.monitoring.workers.waiting_mail.COUNTED_MAX")],
        "due messages of one kind": [
            of(f"tools.monitoring.workers.waiting_mail.{name}") for name in ("SAMPLED_MAX", "INBOXES_MAX")
        ],
        "jobs of one kind that are read": [
            of(f"tools.monitoring.workers.surveys.{name}") for name in ("SUSPECTED_MAX", "FAILED_MAX")
        ],
        "workers of one kind that are read": [
            of(f"tools.monitoring.workers.surveys.{name}") for name in ("STATES_MAX", "NAMES_MAX")
        ],
        "stored [traces]": [
            of("durable.alarms.TRACES_MAX"),
            *(of(f"tools.monitoring.workers.work_tracer.{name}") for name in ("TRACESTATE_LENGTH_MAX", "HOPS_MAX")),
        ],
    }


def test_a_move_has_the_limits_of_its_constants() -> None:
    finish_s, handler_s = (of(f"cluster.supervisor.departures.{name}") for name in ("FINISH_S", "HANDLER_S"))
    for page in ("reference/limits.md", "reference/worker-rules.md"):
        minutes = re.findall(r"(\d+) minutes (?:for its|from the start)", (ROOT / "docs" / page).read_text("utf-8"))
        assert [60 * int(each) for each in minutes] == [finish_s, finish_s + handler_s]


def test_each_queue_has_the_figures_of_its_constants() -> None:
    text = (ROOT / "docs/reference/limits.md").read_text("utf-8")
    tables = text[text.index("## Queues") : text.index("### What your program bounds")]
    tables += (ROOT / "docs/reference/bus-limits.md").read_text("utf-8").partition("## Bounds")[2]
    pytest.importorskip("django")  # which some modules with constants import
    expected, documented = figures(), {}
    for queue, rest in re.findall(r"^\| (?!(?:queue|what) \|)(.+?) \| (.+) \|$", tables, re.MULTILINE):
        row = next((beginning for beginning in expected if queue.startswith(beginning)), queue)
        assert row not in documented
        documented[row] = [float(each.replace(",", "")) for each in re.findall(r"\d+(?:[,.]\d+)*", rest)]
    assert documented == expected
