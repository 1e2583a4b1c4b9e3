"""``Limit``: the public class, and the supervisor that runs a limit on a node.

A limit is a ``Workers`` with one key. Each limit has a server class of its own, because a class has one kind in the
store. The ``Limit`` object checks arguments, and calls that worker.
"""

import re
from contextlib import suppress
from functools import cache
from types import new_class
from typing import Any, Unpack
from uuid import UUID

from zmqcluster.core import Stop, current_scheduler
from zmqcluster.durable.jobs.attempt import HasTerms, PermitTerms
from zmqcluster.durable.limits.backlog import PRIORITY_MAX
from zmqcluster.durable.limits.server import LimitServer
from zmqcluster.durable.limits.settings import (
    DECLARED,
    ORDERED,
    LimitSettings,
    LimitStatus,
    checked_settings,
    is_amount,
    key_of_limit,
)
from zmqcluster.durable.workers.api import Workers
from zmqcluster.durable.workers.supervisor import WorkersSupervisor
from zmqcluster.durable.workers.waker import waker_of
from zmqcluster.errors import ConfigError, NotInProcess
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.row_store import RowStore

NAME = re.compile(r"[\w.:/-]{1,100}")
GROUP_LENGTH_MAX = 200


class Limit(HasTerms):
    """A cluster-wide concurrency limit or rate limit for the steps and jobs that pass it as ``limit=``.

    List the limit among the children of a supervisor, on each node that runs such jobs. To give a step or job a group
    (such as a tenant), a priority or a cost, call the limit: ``limit=mails(group=tenant, priority=1, cost=3)``.

    Example::

        mails = zc.Limit("mails", running=10, rate=(100, 60))

        await zc.step("send", send_mail, address, limit=mails)  # in a job

    Args:
        name: The name under which the limit is stored: 1 to 100 ASCII letters, digits and ``_ . : / -``.
        running: Maximum number of steps or jobs that run at the same time. 0 pauses them. By default there is no limit.
        running_per_group: Maximum number that run at the same time in one group. By default there is no limit.
        rate: A pair ``(count, period_s)``. The costs of the attempts that begin in any ``period_s`` seconds add up to
            at most ``count``, and the attempts begin at an even pace. By default there is no rate limit.
        ordered: If True, a job that waits for a retry blocks the later jobs of its group, but does not count towards
            ``running``. Requires ``running_per_group=1``. Defaults to False.
    Raises:
        ConfigError: An argument is invalid.
    """

    def __init__(
        self,
        name: str,
        *,
        running: int | None = None,
        running_per_group: int | None = None,
        rate: tuple[float, float] | None = None,
        ordered: bool = False,
    ) -> None:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise ConfigError(f"a limit has a name of 1 to 100 ASCII letters, digits and _ . : / -, not {name!r:.120}")
        self.name = str.__str__(name)
        self._declared = checked_settings({"running": running, "running_per_group": running_per_group, "rate": rate})
        if type(ordered) is not bool:
            raise ConfigError(f"ordered is True or False, not {ordered!r:.80}")
        if ordered and running_per_group != 1:
            raise ConfigError("ordered=True needs running_per_group=1: jobs that run side by side have no order")
        if ordered:
            self._declared[ORDERED] = True
        self._key = key_of_limit(self.name).name
        self._workers = Workers(_server_class(self.name), start=[self._key])

    def __call__(self, *, group: str | int | UUID = "", priority: int = 0, cost: float = 1) -> PermitTerms:
        """Return the value of ``limit=`` for one step or job.

        Args:
            group: such as a tenant. Within a priority the groups take turns, and each is served in order of arrival.
            priority: higher ones go first.
            cost: what each try takes from the rate, such as its tokens. It takes one of ``running`` whatever it costs.
        """
        if isinstance(priority, bool) or not isinstance(priority, int) or abs(priority) > PRIORITY_MAX:
            raise ConfigError(f"priority is an int from {-PRIORITY_MAX} to {PRIORITY_MAX}, not {priority!r:.80}")
        if not is_amount(cost):
            raise ConfigError(f"cost is a number of at least 0, not {cost!r:.80}")
        rate = self._declared["rate"]
        if rate is not None and cost > max(1, rate[0]):
            raise ConfigError(
                f"a cost of {cost} is above the {rate[0]} in a period that the code of {self!r} declares: "
                "lower the cost, or raise rate= there. set() does not raise this bound"
            )
        return PermitTerms(self.name, _checked_group(group), int(priority), cost)

    async def set(self, **settings: Unpack[LimitSettings]) -> None:
        """Override the settings in the code, across restarts and deployments, until ``reset`` is called. Steps and jobs
        that are already running are not stopped.

        Args:
            **settings: New values for ``running``, ``running_per_group`` or ``rate``, as for the constructor.
        Raises:
            ConfigError: A setting is unknown or invalid.
        """
        await self._workers[self._key].override(checked_settings(settings), [])

    async def reset(self, *names: str) -> None:
        """Remove overrides that ``set`` has made, so that the settings in the code apply again.

        Args:
            *names: The settings to reset, such as ``"running"``. By default all are reset.
        """
        named = checked_settings(dict.fromkeys(names))
        await self._workers[self._key].override({}, list(named or self._declared))

    async def status(self) -> LimitStatus:
        """Return a ``LimitStatus`` with the limit's current permit holders, backlog, longest wait and settings."""
        return await self._workers[self._key].report()

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        # A supervisor calls this before it starts any child. From now on the limit counts as running here, so the jobs
        # of earlier children wait for it, and are not held.
        with suppress(NotInProcess):
            waker_of(key_of_limit(self.name).kind).on_workers_started()
        arguments = (self.name, self._declared, *self._workers.child_spec().args)
        return ChildSpec(f"limit:{self.name}", LimitSupervisor, arguments)

    def client_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` for the node of ``zc.client``, which can query and change the limit but does not
        host it.
        """
        return self._workers.client_spec()

    def __repr__(self) -> str:
        return f"Limit({self.name!r})"


class LimitSupervisor(WorkersSupervisor):
    """The supervisor of a limit's ``Workers``. It also notes the settings that this node's code declares."""

    async def init(self, name: str, declared: dict[str, Any], *others: Any) -> Stop | None:  # type: ignore[override]
        _check_node(name)
        current_scheduler().node_local.setdefault(DECLARED, {})[name] = declared
        return await super().init(*others)


def _check_node(name: str) -> None:
    """Raise ConfigError if this node cannot run the limit."""
    if not isinstance(node().store, RowStore):
        raise ConfigError(f"the limit {name!r} needs a store with rows: pass SQLite or PostgreSQL as store= to zc.run")
    if waker_of(key_of_limit(name).kind).starter is not None:
        raise ConfigError(f"a limit named {name!r} already runs on this node: share that Limit, or choose another name")


@cache
def _server_class(name: str) -> type[LimitServer]:
    """Return the server class of the limit with this name."""
    keywords = {"durable": key_of_limit(name).kind}
    return new_class(f"Limit({name})", (LimitServer,), keywords, lambda body: body.update(__module__=__name__))


def _checked_group(group: object) -> str:
    """Return a group as text that UTF-8 can encode. Raises ConfigError."""
    text = str.__str__(group) if isinstance(group, str) else str(group)
    if not isinstance(group, str | int | UUID) or len(text) > GROUP_LENGTH_MAX:
        raise ConfigError(f"group is a str of at most {GROUP_LENGTH_MAX} characters, an int or a UUID: {group!r:.80}")
    return text.encode(errors="backslashreplace").decode()
