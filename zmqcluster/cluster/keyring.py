"""Cookie rotation in a running cluster, in three steps that each reach all nodes.

    await keyring.add(new)        every node accepts the new cookie too
    await keyring.use(new)        every node listens and dials with the new cookie; open connections stay
    await keyring.remove(old)     no node accepts the old cookie; peers that have no other are disconnected

Each step reports which nodes applied it. A node that was lost without a graceful shutdown counts as failed. Steps are
idempotent: retry one when a missing node is back, and continue only when all nodes have applied it. Give both cookies
to a node that starts in the meantime.

The new cookie is sent over the connections, so a step is refused if they are not encrypted. In that case change
``node().keyring`` on each node instead. Source: serf's ``keys -install``, ``-use`` and ``-remove``.
"""

from dataclasses import dataclass
from typing import Literal

from zmqcluster.errors import UsageError
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.otp import erpc
from zmqcluster.runtime.connections.revocation import KEYRING_STEP
from zmqcluster.runtime.current_node import node, nodes
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.support.daemon_threads import in_own_thread

__all__ = ["KeyringReport", "add", "ids", "remove", "use"]

Step = Literal["add", "use", "remove", "ids"]
TIMEOUT_S = 10.0
NOT_CONNECTED = "it is not connected"


@dataclass(frozen=True, slots=True)
class KeyringReport:
    """The result of one step of a cookie rotation.

    Attributes:
        ids: For each node that has applied the step, the ids of its cookies afterwards, with the primary cookie first.
        failed: For each node that has not applied the step, the reason.
    """

    ids: dict[str, tuple[str, ...]]
    failed: dict[str, str]

    @property
    def is_complete(self) -> bool:
        """Whether all nodes have applied this step of the cookie rotation."""
        return not self.failed

    def __str__(self) -> str:
        problems = "".join(f"; {name}: {problem}" for name, problem in sorted(self.failed.items()))
        return f"{len(self.ids)} of {len(self.ids) + len(self.failed)} nodes{problems}"


async def add(cookie: str | bytes) -> KeyringReport:
    """Make this node and all connected nodes also accept a new cookie. This is the first step of a cookie rotation.

    Args:
        cookie: The new cookie.
    Returns:
        A ``KeyringReport``, which says which nodes have applied the step.
    Raises:
        UsageError: This node has no cookie, or does not encrypt its connections. Nothing was changed.
        ConfigError: The cookie is empty.
    """
    return await _on_all_nodes("add", cookie)


async def use(cookie: str | bytes) -> KeyringReport:
    """Make a cookie the primary cookie of this node and all connected nodes. This is the second step of a cookie
    rotation.

    Args:
        cookie: A cookie that ``keyring.add`` has added.
    Returns:
        A ``KeyringReport``, which says which nodes have applied the step.
    Raises:
        UsageError: This node has no cookie, or does not encrypt its connections. Nothing was changed.
        ConfigError: The cookie is empty.
    """
    return await _on_all_nodes("use", cookie)


async def remove(cookie: str | bytes) -> KeyringReport:
    """Make this node and all connected nodes refuse an old cookie. This is the last step of a cookie rotation.

    Each node then disconnects its peers that have none of the remaining cookies.

    Args:
        cookie: A cookie that is no longer the primary cookie of any node.
    Returns:
        A ``KeyringReport``, which says which nodes have applied the step.
    Raises:
        UsageError: This node has no cookie, or does not encrypt its connections. Nothing was changed.
        ConfigError: The cookie is empty.
    """
    return await _on_all_nodes("remove", cookie)


async def ids() -> KeyringReport:
    """Return a ``KeyringReport`` with the ids of the cookies that this node and all connected nodes accept. The ids
    reveal no cookie.

    Raises:
        UsageError: This node has no cookie, or does not encrypt its connections.
    """
    return await _on_all_nodes("ids", b"")


async def _on_all_nodes(step: Step, cookie: str | bytes) -> KeyringReport:
    own = node()
    _keyring()
    if own.encryption != "curve":
        raise UsageError("connections are not encrypted, so no cookie is sent: change node().keyring on each node")
    names = [own.name, *nodes()]
    outcomes = zip(names, await erpc.multicall(names, _step, step, cookie, timeout_s=TIMEOUT_S), strict=True)
    report = KeyringReport({}, dict.fromkeys(own.links.lost_nodes() if own.links else (), NOT_CONNECTED))
    for name, outcome in outcomes:
        if isinstance(outcome, erpc.Returned):
            report.ids[name] = outcome.value
        else:
            report.failed[name] = str(outcome.error)
    return report


@remote(name=KEYRING_STEP)
async def _step(step: Step, cookie: str | bytes) -> tuple[str, ...]:
    keyring = _keyring()
    if step != "ids":
        await in_own_thread("zmqcluster-key", derive_key, cookie)  # 50 ms the first time, too long for the loop
        {"add": keyring.add, "use": keyring.use, "remove": keyring.remove}[step](cookie)
    return keyring.ids()


def _keyring() -> Keyring:
    keyring = node().keyring
    if keyring is None:
        raise UsageError("this node has no cookie")
    return keyring
