"""Requests to the other nodes of the cluster: ``ask_all`` asks each member, and ``ask_any`` finds one host.

A *member* is a connected node that is not a client. A *host* is a node that can serve a certain request, usually
because it runs the workers of a kind. A node does not know which of its peers are hosts, so it has to ask them.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.errors import ClusterError
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import is_connected, node

T = TypeVar("T")


async def ask_all(function: Callable[..., Any], *arguments: object, timeout_s: float) -> dict[str, erpc.Outcome[Any]]:
    """Call an exported function on all other members at the same time. Return the outcome of each, by its name."""
    members = sorted(node().nodes_without_clients())
    outcomes = await erpc.multicall(members, function, *arguments, timeout_s=timeout_s)
    return dict(zip(members, outcomes, strict=True))


async def answers_of_all(function: Callable[..., Any], *arguments: object, timeout_s: float) -> dict[str, Any]:
    """Return what an exported function returns on each other member, for a caller that needs all the answers.

    Raises:
        ClusterError: that of the first member, by name, whose call has failed.
    """
    answers = {}
    for member, outcome in (await ask_all(function, *arguments, timeout_s=timeout_s)).items():
        if isinstance(outcome, erpc.Failed):
            raise outcome.error
        answers[member] = outcome.value
    return answers


@dataclass(frozen=True, slots=True)
class HostAnswer(Generic[T]):
    """The result of ``ask_any``. If no peer has answered, ``host`` is empty and ``value`` is None."""

    host: str
    value: T | None
    last_error: Exception | None  # of the peers that were skipped


async def ask_any(
    peers: Iterable[str], ask: Callable[[str], Awaitable[T | None]], *, skip_on: tuple[type[Exception], ...]
) -> HostAnswer[T]:
    """Ask one peer after another, in the given order, until one answers.

    Args:
        ask: sends the request to one peer. It returns None if that peer is not a host.
        skip_on: the errors after which the next peer is asked. Any other error ends the search, and is raised. The
            caller chooses them, because only it knows whether its request may run twice, and how long it may take.
    """
    last_error: Exception | None = None
    for peer in peers:
        try:
            value = await ask(peer)
        except skip_on as error:
            last_error = error
            continue
        if value is not None:
            return HostAnswer(peer, value, last_error)
    return HostAnswer("", None, last_error)


async def ask_hosts(name: str, hosts: list[str], first: str, request: object, timeout_s: float) -> tuple[str, Any]:
    """Call ``name`` on one host after another until a reply is true. Return that host and its reply, or "" and None.

    After ``first``, each node has its own order, which spreads the load.
    """
    scheduler = current_scheduler()

    async def ask(host: str) -> Any:
        if not is_connected(host):
            return None
        return await scheduler.call((name, host), request, timeout_s) or None

    in_order = sorted(hosts, key=lambda host: (host != first, hash64(f"{scheduler.node} {host}".encode())))
    answer = await ask_any(in_order, ask, skip_on=(ClusterError,))  # that node, or its store, is lost
    return answer.host, answer.value
