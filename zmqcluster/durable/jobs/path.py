"""The path of a job: the saved steps that a resumed job must ask for again before it does anything new.

Code between steps that reads the clock may send a resumed job down another branch, so that it ships and then refunds.
A deploy may remove a step on purpose, and the two cases look alike. So the row of each sequential step has a *mark*,
which stands for the release that has saved it, and for the job's last retry. A saved step is *binding* if

- it has the mark of the running attempt, or the job was once held for it, so that no deploy ends such a hold, and
- an operator has not accepted it, and
- it may have had an effect. A sleep has none, and neither has a wait without a signal.

Concurrent steps have no mark, because a job may rightly ask for them in another order, or not at all.
"""

import asyncio

from zmqcluster.durable.jobs.attempt import Attempt, AttemptPause, OpenStep, OpenSteps, held
from zmqcluster.durable.jobs.record import JobRecord
from zmqcluster.durable.jobs.replay import GRACE_S_MAX, DeliveryOrder, JobHistory, awaits_only_steps
from zmqcluster.durable.jobs.row_format import WAIT, StepRecord

POLL_S = 0.25
PASSED_OVER = (
    "it has taken another path than before, and would {0} without its saved step {1!r}. What decides a branch, such as "
    "the time, belongs in a step, and a loop over a set needs sorted(). Cancel the job, or let it take the new path "
    "with `jobs --accept`"
)


class SavedPath:
    """The binding steps that a resumed attempt has not asked for yet. Create it before the job's code runs."""

    def __init__(self, attempt: Attempt, history: JobHistory, record: JobRecord) -> None:
        self._attempt = attempt
        self._waiting = asyncio.Lock()

        def is_binding(name: str, saved: StepRecord) -> bool:
            if not saved.mark or saved.number <= record.accepted_number:
                return False
            if saved.fingerprint == WAIT and name not in attempt.signals:
                return False
            return saved.number in record.passed_numbers or saved.mark == history.mark

        records = history.steps | history.tries
        self._unasked = {name: saved.number for name, saved in records.items() if is_binding(name, saved)}

    def __bool__(self) -> bool:
        return bool(self._unasked)

    def on_asked(self, name: str) -> None:
        self._unasked.pop(name, None)

    def pause_before(self, action: str) -> AttemptPause:
        """Return the hold of a job that has left its path."""
        first = min(self._unasked, key=self._unasked.__getitem__)
        passed = range(self._unasked[first], max(self._unasked.values()) + 1)
        return held(PASSED_OVER.format(action, first))._replace(passed_numbers=passed)

    async def is_left_by(self, step: OpenStep, open_steps: OpenSteps, order: DeliveryOrder) -> bool:
        """Return whether a new step leaves the path.

        Only the attempt's own process asks for binding steps. Another task may merely be ahead of it, because saved
        steps take no time, so the step of such a task waits while the process can still get there.
        """
        if step.task is not open_steps.process:
            async with self._waiting:  # the steps of a ``gather`` need not all look
                while self._unasked and self._attempt.closing is None:
                    await order.may_begin()
                    if awaits_only_steps(open_steps) or self._attempt.loop.time() > step.asked_s + GRACE_S_MAX:
                        break
                    await asyncio.sleep(POLL_S)
        return bool(self._unasked)
