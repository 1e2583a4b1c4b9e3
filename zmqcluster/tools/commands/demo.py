"""``demo``: three nodes process donations, and none is lost when one node is killed.

$ python -m zmqcluster demo
$ python -m zmqcluster demo my.csv --rate 0 --store totals.db
"""

import argparse
import math
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.tools.commands.command import Command, Options
lazy from zmqcluster.demo.program import run_demo


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("file", nargs="?", type=Path, metavar="FILE.csv", help="your donations, instead of the sample")
    options.add_argument("--rate", type=float, help="donations/s for the first 60 %%; default: 1000+; 0: no limit")
    options.add_argument("--store", type=Path, metavar="FILE.db", help="keep the totals of the donors in this new file")


def _perform(options: Options) -> int:
    """Run the demo. It is a program that uses the whole package, so it is imported lazily."""
    if options.rate is not None and not math.isfinite(options.rate):
        raise ConfigError(f"--rate takes a number of donations per second, not {options.rate}")
    return run_demo(options.file, options.rate, options.store)


DEMO = Command("watch a failover while three nodes process donations", _configure, _perform, has_own_cluster=True)
