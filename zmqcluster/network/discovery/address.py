"""Addresses: what discovery finds, and what it announces about its own node."""

from typing import Protocol

from zmqcluster.ids import NodeName
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.support.frozen import frozen


@frozen
class Address:
    """A node that was found.

    Attributes:
        node: its full name.
        endpoints: where to dial it, the preferred first; empty: they follow from the name.
        incarnation: its incarnation, if known.
    """

    node: NodeName
    endpoints: tuple[str, ...] = ()
    incarnation: int | None = None


class Host(Protocol):
    """The node that announces itself."""

    @property
    def name(self) -> str: ...

    @property
    def incarnation(self) -> int: ...

    @property
    def keyring(self) -> Keyring | None:
        """The cookies of the cluster, if there is one."""
        ...

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Where other nodes dial this one, the preferred first."""
        ...
