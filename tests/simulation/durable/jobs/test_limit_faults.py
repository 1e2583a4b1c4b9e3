"""Under random faults, limits hold and their jobs end; planted bugs are found. See limit_faults.py."""

from collections.abc import Callable, Iterable
from typing import Any

import pytest

from tests.simulation.durable.jobs.limit_faults import Limits
from tests.simulation.planted_bugs import search_from
from zmqcluster.durable.jobs import commands
from zmqcluster.durable.limits.permits import ServerPermits
from zmqcluster.durable.limits.protocol import GrantPace, RateWindow
from zmqcluster.durable.limits.server import LimitServer

SEEDS_COUNT = 28

pytestmark = pytest.mark.usefixtures("quiet")


def test_limits_hold_at_each_commit_and_all_jobs_end() -> None:
    counts = Limits.run_seeds(range(SEEDS_COUNT))
    for event in ("tries", "grants", "renewal", "cancel", "forget", "deploy", "restore", "kept turn"):
        assert counts[event] >= 5, event


def test_faults_with_a_few_other_seeds() -> None:
    Limits.run_seeds(range(SEEDS_COUNT, SEEDS_COUNT + 2))


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    Limits.run_seeds(list(soak_seeds)[::5])


def cancellation_leaks_a_permit(patch: pytest.MonkeyPatch) -> str:
    cancel = commands.cancel

    def cancel_silently(*arguments: Any) -> bool:
        with patch.context() as inside:
            inside.setattr(ServerPermits, "release", lambda *_: None)
            return cancel(*arguments)

    patch.setattr(commands, "cancel", cancel_silently)
    return "a permit has leaked"


def free_slot_wakes_nobody(patch: pytest.MonkeyPatch) -> str:
    free, grant = LimitServer._free, LimitServer._grant_after_page
    has_freed: set[int] = set()

    async def grant_unless_freed(server: LimitServer) -> None:
        if id(server) not in has_freed:
            await grant(server)
        has_freed.discard(id(server))

    patch.setattr(LimitServer, "_free", lambda server, holder: (free(server, holder), has_freed.add(id(server))))
    patch.setattr(LimitServer, "_grant_after_page", grant_unless_freed)
    return "stalled"


def grant_counts_twice(patch: pytest.MonkeyPatch) -> str:
    """A resumed job repeats a lost try with the grant that it had."""

    def on_resume(permits: ServerPermits) -> None:
        for step, permit in permits._job.permits.items():
            if permit.status != "asked":
                permits.grant(step, permit, GrantPace())

    patch.setattr(ServerPermits, "on_resume", on_resume)
    return "uses a grant again|exceed the rate"


def no_group_is_full(patch: pytest.MonkeyPatch) -> str:
    patch.setattr(LimitServer, "_is_full", lambda *_: False)
    return "too many holders"


def rate_forgets_spent_grants(patch: pytest.MonkeyPatch) -> str:
    patch.setattr(RateWindow, "on_spent", lambda *_: None)
    return "exceed the rate"


def retry_loses_its_turn(patch: pytest.MonkeyPatch) -> str:
    patch.setattr(LimitServer, "_reserve", lambda *_: None)
    return "has passed the turn"


def retry_waits_behind_its_own_turn(patch: pytest.MonkeyPatch) -> str:
    patch.setattr(LimitServer, "_on_queued", lambda *_: None)
    return "stalled"


@pytest.mark.parametrize(
    ("plant", "seed"),
    [
        (cancellation_leaks_a_permit, 0),
        (free_slot_wakes_nobody, 0),
        (grant_counts_twice, 10),
        (no_group_is_full, 0),
        (rate_forgets_spent_grants, 7),
        (retry_loses_its_turn, 2),
        (retry_waits_behind_its_own_turn, 2),
    ],
)
@pytest.mark.usefixtures("unshrunk")
@pytest.mark.always
def test_planted_bug_is_found(
    plant: Callable[[pytest.MonkeyPatch], str], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(AssertionError, match=plant(monkeypatch)):
        Limits.run_seeds(search_from(seed))
