"""All commands by name, in the order in which the help lists them."""

from __future__ import annotations

from collections.abc import Mapping

from zmqcluster.commands.backups import BACKUP, RESTORE
from zmqcluster.commands.call import CALL
from zmqcluster.commands.chaos import CHAOS
from zmqcluster.commands.command import Command
from zmqcluster.commands.config import CONFIG
from zmqcluster.commands.cookie import COOKIE
from zmqcluster.commands.dashboard import DASHBOARD
from zmqcluster.commands.demo import DEMO
from zmqcluster.commands.doctor import DOCTOR
from zmqcluster.commands.find import FIND
from zmqcluster.commands.forget import FORGET
from zmqcluster.commands.gateway import GATEWAY
from zmqcluster.commands.indexes import INDEXES
from zmqcluster.commands.jobs import JOBS
from zmqcluster.commands.lab import LAB
from zmqcluster.commands.limits import LIMITS
from zmqcluster.commands.ls import LS
from zmqcluster.commands.mail import MAIL
from zmqcluster.commands.node import NODE
from zmqcluster.commands.ping import PING
from zmqcluster.commands.pub import PUB
from zmqcluster.commands.request import REQUEST
from zmqcluster.commands.spawn import SPAWN
from zmqcluster.commands.states import STATES
from zmqcluster.commands.tap import TAP
from zmqcluster.commands.top import TOP
from zmqcluster.commands.topics import TOPICS
from zmqcluster.commands.upgrade import UPGRADE

__all__ = ["COMMANDS"]

COMMANDS: Mapping[str, Command] = {
    "node": NODE,
    "ls": LS,
    "ping": PING,
    "call": CALL,
    "pub": PUB,
    "request": REQUEST,
    "spawn": SPAWN,
    "top": TOP,
    "topics": TOPICS,
    "tap": TAP,
    "states": STATES,
    "find": FIND,
    "indexes": INDEXES,
    "forget": FORGET,
    "jobs": JOBS,
    "limits": LIMITS,
    "mail": MAIL,
    "backup": BACKUP,
    "restore": RESTORE,
    "upgrade": UPGRADE,
    "gateway": GATEWAY,
    "cookie": COOKIE,
    "config": CONFIG,
    "doctor": DOCTOR,
    "demo": DEMO,
    "dashboard": DASHBOARD,
    "lab": LAB,
    "chaos": CHAOS,
}
