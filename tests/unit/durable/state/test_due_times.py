"""The time at which a sleeping server is started, as it follows from the entries of its state."""

from unittest.mock import MagicMock

import pytest

from zmqcluster.durable.jobs.record import Job
from zmqcluster.durable.state.state_format import (
    ALARMS,
    DEADLINE,
    JOBS,
    NEVER_MS,
    REPEATS,
    ROLLBACK_ALARM,
    TIMEOUTS,
    next_wake_ms,
    stalled_repeats,
)


def jobs(*wake_times_ms: int) -> dict[str, list[object]]:
    entries: dict[str, dict[str, list[object]]] = {JOBS: {}}
    for wake_ms in wake_times_ms:
        Job.start(entries, str(wake_ms), "pay", 100).suspend("sleeping", wake_ms, 100)
    return entries[JOBS]


@pytest.mark.parametrize(
    ("state", "wake_ms"),
    [
        ({JOBS: jobs(900, 700, NEVER_MS)}, 700),
        ({JOBS: jobs(700), ALARMS: {"fee": 800}}, 700),
        ({JOBS: jobs(700), ALARMS: {"fee": 600}}, 600),
        ({JOBS: jobs(700), DEADLINE: [200]}, 700),
        ({JOBS: jobs(NEVER_MS)}, None),
    ],
)
def test_a_job_is_due_without_an_entry_in_the_timeouts(state: dict[str, object], wake_ms: int | None) -> None:
    assert next_wake_ms(state) == wake_ms


def test_jobs_are_not_read_if_the_timeouts_have_their_time() -> None:
    table = MagicMock()
    assert next_wake_ms({JOBS: table, TIMEOUTS: {JOBS: (700, None)}}) == 700
    assert table.mock_calls == []


def test_the_schedule_that_0_3_saves_with_a_deadline_is_no_stalled_alarm() -> None:
    assert stalled_repeats({REPEATS: {ROLLBACK_ALARM: [NEVER_MS], "fee": [500]}}) == ["fee"]
