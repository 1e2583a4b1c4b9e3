"""Reports of skipped calls, which a store may still have from a release before 0.10.

Those releases answer a call that repeats an idempotency key with other arguments with the first reply. They report it
as a parked letter with the call, to a kind that no node runs. The tools show and drop it, and never retry it.
"""

SKIPPED_CALLS = "skipped.calls"
