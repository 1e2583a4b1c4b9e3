"""Options: the entry of the backend in ``TASKS``, and the workers, the limits and the client that follow from it."""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

from django.db import connections
from django.utils.module_loading import import_string

from zmqcluster.django.worker import QueueRules, limit_name, task_workers
from zmqcluster.durable.jobs.api import check_tries
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.errors import ConfigError
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.program.background import Background
from zmqcluster.program.client import Client, Part
from zmqcluster.program.settings import complete
from zmqcluster.runtime.lazy_nodes import BACKGROUNDS, current_test
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.stores.open_store import COPIES, open_store
from zmqcluster.stores.row_store import RowStore

NAMES = ("STORE", "CLIENT", "LIMITS", "KEEP_RESULTS_S")
OF_LIMIT = ("running", "rate")
RUNNING = 10  # of a queue. Each running task may have a connection to the database
KEEP_RESULTS_S = 7 * 86_400
NO_STORE = (
    'tasks need SQLite or PostgreSQL as their store: set "STORE": BASE_DIR / "tasks.db" in OPTIONS (with "CLIENT", '
    "pass store= to that client), or set ZMQCLUSTER_STORE"
)
SECOND_CLIENT = (
    "the project has a client or a Background of its own, and a process can run only one: "
    'name it in OPTIONS, as in "CLIENT": "shop.workers.cluster"'
)


class TasksClient(Client):
    """The client of a project that has none."""


class Options:
    """Raises ConfigError for a bad entry. It opens nothing."""

    def __init__(self, alias: str, queues: Collection[str], options: Mapping[str, Any]) -> None:
        if unknown := [name for name in options if name not in NAMES]:
            raise ConfigError(f"there is no option {unknown[0]!r}: the options are {', '.join(NAMES)}")
        keep_results_s = _checked_period(options.get("KEEP_RESULTS_S", KEEP_RESULTS_S))
        limits = _checked_limits(queues, options.get("LIMITS", {}))
        rules = tuple((queue, _rules(queue, limits[queue])) for queue in sorted(limits))
        self.workers = task_workers(alias, keep_results_s, rules)
        self.children: list[Part] = [*_limits(queues, limits), self.workers]
        if "CLIENT" in options:
            self.client = _project_client(options)
        else:
            given: NodeOptions = {"store": options["STORE"]} if "STORE" in options else {}
            self.client = TasksClient(*self.children, **given)
        self.store = complete(self.client._given.options)[0].get("store")
        is_test = current_test() is not None or is_django_test()
        if not is_test and (self.store == COPIES or not isinstance(open_store(self.store), RowStore)):
            raise ConfigError(NO_STORE)

    def serve_in_test(self) -> None:
        """Let the node of the running test, if any, run the tasks, as ``runnode`` would."""
        if (test := current_test()) is not None:
            test.loop_with(self, partial(test.client, self.children))

    def check_clients(self) -> None:
        others = [each for each in BACKGROUNDS if isinstance(each, Background) and not isinstance(each, TasksClient)]
        if isinstance(self.client, TasksClient) and others:
            raise ConfigError(SECOND_CLIENT)


def _checked_period(period_s: object) -> float | None:
    if period_s is None or (isinstance(period_s, int | float) and not isinstance(period_s, bool) and period_s > 0):
        return period_s
    raise ConfigError(f"KEEP_RESULTS_S is None or a number of seconds above 0, not {period_s!r}")


def _checked_limits(queues: Collection[str], limits: object) -> Mapping[str, Mapping[str, Any]]:
    if not queues:
        raise ConfigError('each queue is a limit that the nodes run, so QUEUES must list them, as in ["default"]')
    if not isinstance(limits, Mapping):
        raise ConfigError(f'LIMITS is a dict such as {{"default": {{"running": 10}}}}, not {limits!r}')
    for queue, settings in limits.items():
        if queue not in queues:
            raise ConfigError(f"LIMITS has the queue {queue!r}, which is not in QUEUES")
        if not isinstance(settings, Mapping) or settings.keys() - {*OF_LIMIT, *QueueRules._fields}:
            names = '"running", "rate", "retries" or "timeout_s"'
            raise ConfigError(f"the limit of {queue!r} is a dict with {names}, not {settings!r}")
    return limits


def _limits(queues: Collection[str], limits: Mapping[str, Mapping[str, Any]]) -> list[Limit]:
    running = 1 if any(map(_refuses_second_writer, connections.settings.values())) else RUNNING
    made = []
    for queue in sorted(queues):
        given = {name: value for name, value in limits.get(queue, {}).items() if name in OF_LIMIT}
        made.append(Limit(limit_name(queue), **{"running": running, **given}))
    return made


def _rules(queue: str, settings: Mapping[str, Any]) -> QueueRules:
    rules = QueueRules(**{name: value for name, value in settings.items() if name not in OF_LIMIT})
    try:
        check_tries(rules.retries, rules.timeout_s, None)
    except ConfigError as error:
        raise ConfigError(f"in the limit of {queue!r}, {error}") from None
    if rules.timeout_s == 0:
        raise ConfigError(f"in the limit of {queue!r}, timeout_s=0 would fail each task: None is no time limit")
    return rules


def _refuses_second_writer(database: Mapping[str, Any]) -> bool:
    """A deferred transaction of SQLite does not wait for another: it fails with "database is locked"."""
    mode = database["OPTIONS"].get("transaction_mode") or "deferred"
    return bool(database["ENGINE"].endswith((".sqlite3", ".spatialite")) and mode.lower() == "deferred")


def _project_client(options: Mapping[str, Any]) -> Background:
    if "STORE" in options:
        raise ConfigError("tasks use the store of CLIENT: remove STORE, and pass it to that client as store=")
    path = options["CLIENT"]
    try:
        client = import_string(path) if isinstance(path, str) else None
    except ImportError as error:
        raise ConfigError(f"cannot import CLIENT: {error}") from error
    if not isinstance(client, Background):
        raise ConfigError(f'CLIENT is the dotted path of a zc.client, such as "shop.workers.cluster", not {path!r}')
    return client
