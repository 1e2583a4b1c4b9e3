"""Program of a chaos run with shards: durable workers that count, and a load that checks every reply.

Each account has one caller, which therefore knows its total: at least what was acknowledged, at most what was sent.
"""

import os
import secrets
from collections import Counter
from random import SystemRandom
from typing import Protocol

from zmqcluster.core import call
from zmqcluster.durable.workers.api import Workers
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor

ACCOUNTS_COUNT = 100  # of each caller
AWAKE_MAX = 500  # fewer than a node's share, so that workers are evicted and loaded again
PROCESS = secrets.token_hex(3)  # a restarted node does not know the totals of its earlier accounts

random = SystemRandom()
sent: Counter[str] = Counter()
acknowledged: Counter[str] = Counter()  # the last total


class AccountJournal(Protocol):
    """See ``NodeJournal``."""

    caller: str

    def violated(self, problem: str) -> None: ...


class Account(GenServer, durable="chaos.accounts"):
    total: int = 0

    @call
    def add(self) -> int:
        self.total += 1
        return self.total


ACCOUNTS = Workers(Account, shards=int(os.environ.get("CHAOS_SHARDS", "64")), max_awake=AWAKE_MAX)


class Accounts(Supervisor):
    children = [ACCOUNTS]


async def load(journal: AccountJournal) -> None:
    """Add 1 to an account, and check its total."""
    key = f"{journal.caller}-{PROCESS}-{random.randrange(ACCOUNTS_COUNT)}"
    sent[key] += 1
    total = await ACCOUNTS[key].add()
    if total <= acknowledged[key]:
        journal.violated(f"{key} has lost a change: it replied {total} after {acknowledged[key]}")
    elif total > sent[key]:
        journal.violated(f"{key} has counted a call twice: it replied {total} after {sent[key]} calls")
    acknowledged[key] = total
