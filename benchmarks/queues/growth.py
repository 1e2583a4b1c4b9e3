"""Measure stored queues in a full store over an empty one, and the CPU time of idle consumers over that of idle Buses.

    waiting   a million messages wait in the queue whose rates are measured
    delayed   a million messages are due in a day, half of them in each of the measured queues
    failed    100,000 messages have failed in each of the measured queues
    queues    the scope has 100 queues on other topics

Each round fills a new store by SQL. It needs Linux, and exits with 1 if a goal is missed. This command records nothing:
the first two cases are also the rows ``growth.*`` of the plan, which ``--only growth --record`` records.
"""

from __future__ import annotations

import argparse
import json
import os
import sqlite3
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial

from benchmarks import run
from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.plan import GROWTH_CHANGE_MAX, QUEUE_RATES, STORES
from benchmarks.queues.programs_ours import SCOPE
from benchmarks.queues.queues_ours import new_trial
from benchmarks.queues.roles import new_payload
from benchmarks.queues.trial import BUSY_QUEUE, IDLE_QUEUE, SETTLE_S, Trial
from tests.support.postgres_server import sql
from tests.support.process_usage import cpu_time_s
from zmqcluster.bus.values import encode_value
from zmqcluster.stores.queues.records import FAILED, WAITING, queue_id

FILLINGS = ("waiting", "delayed", "failed", "queues")
IDLE_RATIO_MAX = 2.0
IDLE_S = 1.0 if os.environ.get("BENCH_QUICK") == "1" else 30.0  # six polls of each consumer
DAY_MS = 86_400_000


def add_messages(store: str, queue: str, state: str, count: int, *, is_delayed: bool = False) -> str:
    """Return the SQL. The ids are as long as those of ``enqueue``, and sort before them as older ones do."""
    encoded = encode_value(new_payload()).hex()
    value = f"x'{encoded}'" if store == "sqlite" else f"decode('{encoded}', 'hex')"
    now_ms = time.time_ns() // 1_000_000
    due_ms = now_ms + DAY_MS if is_delayed else 0
    error = "a line of a traceback\n" * 20 if state == FAILED else ""
    return f"""
        WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count})
        INSERT INTO zmqcluster_messages (scope, topic, id, publisher, time_ms, expires_ms, status, headers, value)
        SELECT '{SCOPE}', '{queue}', '{"0" * 24}' || (10000000 + n), 'filler@127.0.0.1',
            {due_ms or now_ms}, {now_ms + 2 * DAY_MS}, 'matched', '', {value}
        FROM numbers;
        INSERT INTO zmqcluster_tasks (number, queue, state, due_ms, error)
        SELECT number, {queue_id(SCOPE, queue)}, '{state}', {due_ms}, '{error}'
        FROM zmqcluster_messages WHERE topic = '{queue}';
    """


def add_queue(name: str) -> str:
    return f"""
        INSERT INTO zmqcluster_queues (id, scope, name, topics, is_ordered, version, since_ms, backfilled, backfill_end)
        SELECT {queue_id(SCOPE, name)}, scope, '{name}', '{json.dumps([f"{name}.*"])}', 0, version, since_ms, 0, 0
        FROM zmqcluster_queues WHERE name = '{BUSY_QUEUE}';
    """


def fill(store: str, address: str, filling: str) -> None:
    both_queues = BUSY_QUEUE, IDLE_QUEUE
    statements = {
        "waiting": [add_messages(store, BUSY_QUEUE, WAITING, scaled(1_000_000))],
        "delayed": [add_messages(store, queue, WAITING, scaled(500_000), is_delayed=True) for queue in both_queues],
        "failed": [add_messages(store, queue, FAILED, scaled(100_000)) for queue in both_queues],
        "queues": [add_queue(f"other{number}") for number in range(100)],
    }[filling]
    if store == "sqlite":
        with closing(sqlite3.connect(address)) as database:
            database.executescript("".join(statements))
    else:
        for statement in ("".join(statements), "VACUUM ANALYZE", "CHECKPOINT"):  # as if it had grown slowly
            sql(address, statement)


def measure_filled(store: str, filling: str) -> Figures:
    with new_trial(store) as trial:
        if filling != "empty":
            fill(store, trial.address, filling)
        return trial.figures(with_memory=True)


def serve_fillings(measure: Callable[[str, str], Figures]) -> None:
    """Be a contender of the rows ``growth.*``. ``measure`` gets the names of the store and of the filling."""

    def figures(store: str, filling: str) -> Figures:
        return {f"growth.{store}_{filling}_{name}": value for name, value in measure(store, filling).items()}

    serve({f"growth.{store}_{each}": partial(figures, store, each) for store in STORES for each in FILLINGS})


def compare_fillings(store: str, fillings: list[str], rounds_count: int) -> list[bool]:
    """Print the medians, and return for each whether it meets its goal."""
    rounds = [{each: measure_filled(store, each) for each in ("empty", *fillings)} for _ in range(rounds_count)]
    verdicts = []
    for filling in fillings:
        for name in rounds[0][filling]:
            full = statistics.median(each[filling][name] for each in rounds)
            empty = statistics.median(each["empty"][name] for each in rounds)
            loss = 1 - full / empty if name in QUEUE_RATES else full / empty - 1
            verdicts.append(loss <= GROWTH_CHANGE_MAX)
            print_ratio(f"{store}, {filling}: {name}", full, empty, verdicts[-1])
    return verdicts


def idle_us_per_s(trial: Trial, job: str) -> float:
    with trial.consumers(job, IDLE_QUEUE) as consumers:
        time.sleep(5 * SETTLE_S)
        before_s = statistics.mean(cpu_time_s(each.pid) for each in consumers.programs)
        time.sleep(IDLE_S)
        after_s = statistics.mean(cpu_time_s(each.pid) for each in consumers.programs)
    return (after_s - before_s) / IDLE_S * 1e6


def compare_idle(store: str) -> bool:
    with new_trial(store) as trial:
        consumer = idle_us_per_s(trial, "consume")
        bus = idle_us_per_s(trial, "wait")
    is_met = consumer <= IDLE_RATIO_MAX * bus
    print_ratio(f"{store}, idle: us of CPU a second", consumer, bus, is_met)
    return is_met


def print_ratio(name: str, value: float, baseline: float, is_met: bool) -> None:
    mark = "" if is_met else "  misses its goal"
    print(f"{name:36}{value:10,.1f} over {baseline:10,.1f} = {value / baseline:.2f}{mark}", flush=True)


def main(arguments: list[str]) -> int:
    cases = (*FILLINGS, "idle")
    parser = argparse.ArgumentParser(prog="benchmarks.queues.growth", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES))
    parser.add_argument("--only", nargs="+", choices=cases, default=cases)
    parser.add_argument("--rounds", type=run.positive_count, default=run.ROUNDS_COUNT, help="by default %(default)s")
    options = parser.parse_args(arguments)
    verdicts = []
    for store in options.stores:
        if fillings := [each for each in FILLINGS if each in options.only]:
            verdicts += compare_fillings(store, fillings, options.rounds)
        if "idle" in options.only:
            verdicts.append(compare_idle(store))
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(run.until_interrupted(main, sys.argv[1:]))
