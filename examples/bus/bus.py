"""A message bus without a broker, on seven OS processes. Run ``python bus.py``; it ends after ten seconds.

    metals ─┐ publish     ┌─> euro-desk   ticks.*.eur  ─┐ request     ┌─> pricer-1    is killed halfway
    energy ─┴─────────────┴─> gold-desk   ticks.gold.> ─┴─────────────┴─> pricer-2
"""

import itertools
import logging
import os
import secrets
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import zmqcluster as zc

FEEDS = {"metals": ["gold", "tin"], "energy": ["oil", "gas"]}
DESKS = {"euro-desk": "ticks.*.eur", "gold-desk": "ticks.gold.>"}
NODES = ["pricer-1", "pricer-2", *DESKS, *FEEDS]
SECONDS = 10

counts = Counter[str]()  # of this program, since its start


@dataclass(frozen=True)
class Tick:
    number: int
    cents: int


def feed(bus: zc.Bus, symbols: list[str]) -> None:
    """Publish 40 ticks every 10 ms. A feed does not know who listens."""
    topics = [f"ticks.{symbol}.{currency}" for symbol in symbols for currency in ("eur", "usd")]
    for number, topic in enumerate(itertools.cycle(topics)):
        bus.publish(topic, Tick(number, 10_000 + number % 97))
        counts["done"] += 1
        if number % 40 == 0:
            time.sleep(0.01)


def desk(bus: zc.Bus, pattern: str) -> None:
    """Read the ticks that match a pattern, and ask for the price of every 25th."""
    with bus.subscribe(pattern, Tick, backlog_max=10_000, on_lagged=lambda gap: counts.update(lost=gap.count)) as ticks:
        for tick in ticks:
            counts["done"] += 1
            if tick.value.number % 25 == 0:
                request_price(bus, tick.value)


def request_price(bus: zc.Bus, tick: Tick) -> int:
    """Ask one of the pricers. A price changes nothing, so it is safe to ask again."""
    while True:
        try:
            return int(bus.request("price", tick))
        except zc.ClusterError:  # the pricer died during the request
            counts["retried"] += 1
            time.sleep(0.01)


def price(tick: Tick) -> int:
    counts["done"] += 1
    return tick.cents * 101 // 100


def exit_with_parent() -> None:
    sys.stdin.read()  # it is closed however the parent ends
    os._exit(0)  # there is nothing to save


def play(name: str) -> None:
    threading.Thread(target=exit_with_parent, daemon=True).start()
    with zc.Bus("market", name=name) as bus:
        bus.serve(f"counts.{name}", lambda: dict(counts))
        if name in FEEDS:
            feed(bus, FEEDS[name])
        elif name in DESKS:
            desk(bus, DESKS[name])
        else:
            bus.serve("price", price)
            bus.wait()


def read_counts(bus: zc.Bus, names: list[str]) -> dict[str, Counter[str]]:
    """A request waits for its server, so the order in which the programs start does not matter."""
    return {name: Counter(bus.request(f"counts.{name}", timeout_s=60)) for name in names}


def show_rates(bus: zc.Bus, victim: subprocess.Popen[bytes]) -> None:
    """Print the messages per second of each program, and kill one halfway."""
    alive = list(NODES)
    read_counts(bus, alive)  # returns when all have started
    before = read_counts(bus, alive)
    print("per second", *(f"{name:>9}" for name in [*reversed(NODES), "lost", "retried"]), flush=True)
    for second in range(1, SECONDS + 1):
        started_s = time.monotonic()
        time.sleep(1)
        now = read_counts(bus, alive)
        elapsed_s = time.monotonic() - started_s
        added = {name: now[name] - before[name] for name in alive}
        before = now
        rates = {name: f"{added[name]['done'] / elapsed_s:,.0f}" for name in alive}
        total = sum(added.values(), Counter[str]())
        cells = [*(rates.get(name, "-") for name in reversed(NODES)), total["lost"], total["retried"]]
        print(f"{second:10}", *(f"{cell:>9}" for cell in cells), flush=True)
        if second == SECONDS // 2:
            victim.kill()
            victim.wait()
            alive.remove("pricer-1")
            print(f"kill -9 {victim.pid} (pricer-1)", flush=True)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="bus-", dir="/tmp") as folder, ExitStack() as children:
        # With a run directory and a cookie of its own, and none of your settings, it meets no other cluster.
        for variable in [each for each in os.environ if each.startswith("ZMQCLUSTER_")]:
            del os.environ[variable]
        os.environ.update(ZMQCLUSTER_RUN_DIR=folder, ZMQCLUSTER_CONFIG=os.devnull)
        os.environ.update(ZMQCLUSTER_COOKIE=secrets.token_hex())
        nodes = {}
        for name in NODES:  # in a session of its own, which Ctrl-C does not reach; the end of the block waits for it
            child = subprocess.Popen([sys.executable, __file__, name], stdin=subprocess.PIPE, start_new_session=True)
            nodes[name] = children.enter_context(child)
        with zc.Bus("market", name="table") as bus:
            show_rates(bus, nodes["pricer-1"])


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # each node would warn of the kill, in the middle of the table
    if len(sys.argv) == 1:
        with suppress(KeyboardInterrupt):
            main()
    else:
        play(sys.argv[1])
