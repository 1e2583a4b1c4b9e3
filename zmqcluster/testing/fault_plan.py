"""The faults of a seed of ``check_faults``. They are drawn before the run, so that any of them can be left out.

A fault begins at a commit, not at a time, so it meets work in progress however long the scenario sleeps.
Only a scenario without any commit gets its faults at random times.
The negative seeds are the single kills: -1 before the first commit, -2 after it, -3 before the second, and so on.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass

WEIGHTS = {  # of the kinds, which are methods of FaultInjector
    "kill_before_commit": 2,
    "kill_after_commit": 2,
    "kill": 2,
    "blackout": 1,
    "freeze": 2,
    "block": 1,
    "isolate": 3,
    "split": 2,
    "cut_one_way": 1,
    "reset": 1,
    "stop": 1,
    "stop_after_lost_answer": 2,
    "rolling_restart": 1,
    "join": 1,
    "lost_answer": 1,
    "late_commit": 1,
    "outage": 1,
    "partial_outage": 1,
}
KINDS = [kind for kind, weight in WEIGHTS.items() for _ in range(weight)]
NEED_COMMITS = {
    *("kill_before_commit", "kill_after_commit", "stop_after_lost_answer", "lost_answer", "late_commit"),
    *("outage", "partial_outage", "join"),
}
TIMED_KINDS = [kind for kind in KINDS if kind not in NEED_COMMITS]
FURTHER_FAULTS_MAX = 2
DELAYS_S = (0.0, 0.0, 0.005, 0.02, 0.05, 0.2, 1.0)
DURATIONS_S = (0.05, 0.7, 1.5, 1.5, 2.5, 4.0, 6.0)  # unnoticed, taken for down, longer than the timeout of a call
DOWNTIMES_S = (0.0, 0.005, 0.05, 0.7, 2.5)  # peers may meet the next incarnation before they miss the last one
LOSS_SHARES = (0.0, 0.03, 0.1)
OFFSETS_S = (-10.0, -2.0, -0.3, 0.3, 2.0, 10.0)
CLOCK_SHARE = 0.25  # of the seeds
KILLED_COMMITS_MAX = 100


@dataclass(frozen=True, slots=True)
class Fault:
    """It begins ``delay_s`` after ``commits_count`` commits; a fault of a commit takes the next one.

    Attributes:
        size: its duration in seconds, the offset of a clock, or the share of requests that are lost.
        nodes: the hosts, in the order in which they are chosen.
        hits_writer: the node of the last commit comes before those.
    """

    kind: str
    commits_count: int
    size: float
    nodes: tuple[str, ...]
    delay_s: float = 0.0
    hits_writer: bool = False


def kill_seeds(commits_count: int) -> list[int]:
    """Return the seeds that kill a node before and after each commit, or a sample of very many."""
    commits = sorted(random.Random(0).sample(range(commits_count), min(commits_count, KILLED_COMMITS_MAX)))
    return [-2 * commit - side for commit in commits for side in (1, 2)]


def _kinds_of(seed: int, kinds: list[str], chance: random.Random) -> list[str]:
    block, position = divmod(seed, len(kinds))  # each block of seeds has every kind
    first = random.Random(block).sample(kinds, len(kinds))[position]
    return [first, *chance.choices(kinds, k=chance.randint(0, FURTHER_FAULTS_MAX))]


def _durations_s(kind: str) -> tuple[float, ...]:
    return DOWNTIMES_S if kind.startswith(("kill", "stop", "blackout")) else DURATIONS_S


def faults_of(seed: int, hosts: Sequence[str], commits_count: int, scenario_s: float = 0.0) -> list[Fault]:
    """Return the faults for a scenario that, without any, has ``commits_count`` commits and takes ``scenario_s``."""
    if seed < 0:
        commit, is_after = divmod(-seed - 1, 2)
        return [Fault("kill_after_commit" if is_after else "kill_before_commit", commit, 0.7, tuple(hosts))]
    chance = random.Random(f"faults {seed}")

    def nodes() -> tuple[str, ...]:
        return tuple(chance.sample(hosts, len(hosts)))

    if not commits_count:
        return [
            Fault(kind, 0, chance.choice(_durations_s(kind)), nodes(), delay_s=chance.random() * scenario_s)
            for kind in _kinds_of(seed, TIMED_KINDS, chance)
        ]
    faults = []
    if chance.random() < CLOCK_SHARE:
        faults.append(Fault("clock", 0, chance.choice(OFFSETS_S), nodes()))
    if share := chance.choice(LOSS_SHARES):
        faults.append(Fault("lossy_store", 0, share, nodes()))
    for kind in _kinds_of(seed, KINDS, chance):
        if kind == "join" and any(each.kind == kind for each in faults):
            continue  # a second absent node could be the last one
        commit, duration_s = int(chance.random() * commits_count), chance.choice(_durations_s(kind))
        faults.append(Fault(kind, commit, duration_s, nodes(), chance.choice(DELAYS_S), chance.random() < 0.6))
    return faults
