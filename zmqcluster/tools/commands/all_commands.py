"""All commands by name, in the groups in which the help lists them."""

from collections.abc import Mapping

from zmqcluster.tools.commands.backups import BACKUP, RESTORE
from zmqcluster.tools.commands.bench import BENCH
from zmqcluster.tools.commands.call import CALL
from zmqcluster.tools.commands.chaos import CHAOS
from zmqcluster.tools.commands.command import Command
from zmqcluster.tools.commands.config import CONFIG
from zmqcluster.tools.commands.cookie import COOKIE
from zmqcluster.tools.commands.dashboard import DASHBOARD
from zmqcluster.tools.commands.demo import DEMO
from zmqcluster.tools.commands.doctor import DOCTOR
from zmqcluster.tools.commands.gateway import GATEWAY
from zmqcluster.tools.commands.lab import LAB
from zmqcluster.tools.commands.ls import LS
from zmqcluster.tools.commands.node import NODE
from zmqcluster.tools.commands.ping import PING
from zmqcluster.tools.commands.pub import PUB
from zmqcluster.tools.commands.queues import QUEUES
from zmqcluster.tools.commands.request import REQUEST
from zmqcluster.tools.commands.spawn import SPAWN
from zmqcluster.tools.commands.tap import TAP
from zmqcluster.tools.commands.top import TOP
from zmqcluster.tools.commands.topics import TOPICS
from zmqcluster.tools.commands.up import UP
from zmqcluster.tools.commands.upgrade import UPGRADE
from zmqcluster.tools.commands.workers.find import FIND
from zmqcluster.tools.commands.workers.forget import FORGET
from zmqcluster.tools.commands.workers.indexes import INDEXES
from zmqcluster.tools.commands.workers.jobs import JOBS
from zmqcluster.tools.commands.workers.limits import LIMITS
from zmqcluster.tools.commands.workers.mail import MAIL
from zmqcluster.tools.commands.workers.states import STATES

GROUPS: Mapping[str, Mapping[str, Command]] = {
    "running programs": {"up": UP, "node": NODE, "config": CONFIG, "cookie": COOKIE, "demo": DEMO, "bench": BENCH},
    "the Bus": {"topics": TOPICS, "tap": TAP, "pub": PUB, "request": REQUEST, "queues": QUEUES, "gateway": GATEWAY},
    "nodes and their processes": {
        "ls": LS,
        "ping": PING,
        "top": TOP,
        "call": CALL,
        "spawn": SPAWN,
        "doctor": DOCTOR,
        "dashboard": DASHBOARD,
    },
    "durable workers": {
        "states": STATES,
        "find": FIND,
        "indexes": INDEXES,
        "forget": FORGET,
        "jobs": JOBS,
        "limits": LIMITS,
        "mail": MAIL,
    },
    "the store": {"backup": BACKUP, "restore": RESTORE, "upgrade": UPGRADE},
    "trying failures": {"lab": LAB, "chaos": CHAOS},
}
COMMANDS: Mapping[str, Command] = {name: command for group in GROUPS.values() for name, command in group.items()}
