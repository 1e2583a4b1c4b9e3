"""``chaos``: start a cluster under load, inject faults, and check after each fault that nothing was lost.

    $ python -m zmqcluster chaos --nodes 5 --minutes 10 --seed 7
       1.2 s  cut n2, n4 for 3.1 s
       6.9 s  kill n1 for 0.4 s
    ...

The seed reproduces the faults, but not the timing of messages. Exit code 1: a guarantee was violated.
"""

import argparse
import asyncio
import secrets
import shutil
import tempfile
from itertools import islice
from pathlib import Path
from random import Random, SystemRandom
from typing import Any

from zmqcluster.chaos import counters
from zmqcluster.chaos.campaign import (
    CUT,
    DRAIN,
    FLOOD,
    FREEZE,
    KILL,
    UPGRADE,
    Campaign,
    CampaignReport,
    MergedJournal,
    NodeProcess,
    faults,
)
from zmqcluster.chaos.flood import ANSWERED, REFUSED, TIMED_OUT
from zmqcluster.durable.workers.api import SHARDS_MAX
from zmqcluster.errors import ConfigError
from zmqcluster.program.load import check_module, search_current_folder
from zmqcluster.tools.commands.command import DONE, FAILED, Command, Options, non_negative, print_remark, print_text

COUNTERS = f"{counters.__name__}:{counters.Counters.__name__}"
COUNTERS_LOAD = f"{counters.__name__}:{counters.load.__name__}"
ACCOUNTS = "zmqcluster.chaos.accounts"  # only the nodes import it, because it reads their environment
KINDS = (KILL, FREEZE, CUT, DRAIN)  # drawn by default; one more would change the faults of every seed


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("--nodes", type=int, default=3, metavar="N", help="number of nodes, 2 to 26")
    options.add_argument("--minutes", type=non_negative, default=1.0, metavar="N", help="how long to inject faults")
    options.add_argument("--seed", type=int, metavar="N", help="seed that reproduces the faults of a run")
    options.add_argument("--only", action="append", choices=(*KINDS, FLOOD), help="inject only these faults")
    options.add_argument("--app", default=COUNTERS, metavar="MODULE:NAME", help="your program, as for `node --app`")
    options.add_argument("--load", metavar="MODULE:NAME", help="async function that is called in a loop as load")
    options.add_argument("--shards", type=int, metavar="N", help="run durable workers in N shards, saved in SQLite")
    options.add_argument("--to", metavar="PYTHON", help="also upgrade nodes: restart them with this interpreter")


def _perform(options: Options) -> int:
    if not 2 <= options.nodes <= 26:
        raise ConfigError(f"a chaos run has 2 to 26 nodes, not {options.nodes}")
    if options.shards is not None and (options.app != COUNTERS or options.load):
        raise ConfigError("--shards is for the built-in program. In your own, write zc.Workers(Order, shards=1024)")
    if options.shards is not None and not 1 <= options.shards <= SHARDS_MAX:
        raise ConfigError(f"--shards takes a number from 1 to {SHARDS_MAX}, not {options.shards}")
    search_current_folder()
    for program in (options.app, options.load):
        if program is not None:
            check_module(program)
    seed = SystemRandom().randrange(1_000_000) if options.seed is None else options.seed
    kinds = [*(options.only or KINDS), *([UPGRADE] if options.to else [])]
    folder = Path(tempfile.mkdtemp(prefix="zmqcluster-chaos-"))
    journal = MergedJournal()
    nodes = [NodeProcess(each, folder / f"{each['name'][0]}.log", journal.add) for each in _settings(options, folder)]
    print_text(f"{options.nodes} nodes, seed {seed}")
    campaign = Campaign(nodes, journal, options.to, print_text)
    names = list(campaign.nodes)
    last = () if options.only else islice(faults(Random(seed), names, [FLOOD]), 1)
    report = asyncio.run(campaign.run(faults(Random(seed), names, kinds), options.minutes * 60, last))
    print_text(*_lines(report))
    if not report.problems:
        shutil.rmtree(folder)
        return DONE
    for problem in report.problems:
        print_remark(f"violated: {problem}")
    print_remark(f"the logs of the nodes are in {folder}; to reproduce the faults: --seed {seed}")
    return FAILED


def _settings(options: Options, folder: Path) -> list[dict[str, Any]]:
    """Return the settings of each node. A tag in the names keeps two runs on one host apart."""
    load = options.load or (COUNTERS_LOAD if options.app == COUNTERS else "")
    program: dict[str, Any] = {"app": options.app, "load": load}
    if options.shards is not None:
        environment = {"CHAOS_SHARDS": str(options.shards), "ZMQCLUSTER_STORE": str(folder / "accounts.db")}
        program = {"app": f"{ACCOUNTS}:Accounts", "load": f"{ACCOUNTS}:load", "environment": environment}
    tag, cookie = secrets.token_hex(2), secrets.token_hex(16)
    names = [f"{letter}-{tag}@127.0.0.1" for letter in "abcdefghijklmnopqrstuvwxyz"[: options.nodes]]
    return [{"name": name, "cookie": cookie, **program} for name in names]


def _lines(report: CampaignReport) -> list[str]:
    failures = ", ".join(f"{count:,} {name}" for name, count in report.failures.most_common())
    settled = f"{max(report.settled_s):.1f} s at most" if report.settled_s else "never"
    answered, refused, timed_out = (report.flooded[each] for each in (ANSWERED, REFUSED, TIMED_OUT))
    floods = f"floods      {answered:,} calls answered, {refused:,} refused, {timed_out:,} timed out"
    places = ", ".join(f"{count:,} on {node[0]}" for node, count in report.shards.items())
    shards_count = sum(report.shards.values())
    return [
        f"faults      {', '.join(f'{count} {what}' for what, count in report.faults.items()) or 'none'}",
        f"calls       {report.calls_count:,} answered; failed meanwhile: {failures or 'none'}",
        *([floods] if report.flooded else []),
        f"workers     {report.workers_count:,}, each once",
        *([f"shards      {shards_count:,}, each once: {places}"] if shards_count else []),
        f"converged   {settled} after a repair",
    ]


CHAOS = Command("test a cluster under faults", _configure, _perform, has_own_cluster=True)
