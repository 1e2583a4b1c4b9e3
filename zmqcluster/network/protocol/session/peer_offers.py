"""Checks of a peer's offers. An offer is a HELLO or WELCOME: each carries one half of an epoch."""

from zmqcluster.network.protocol.session.handshake import (
    EARLIER_INCARNATION,
    NO_COMMON_VERSION,
    OWN_NAME,
    TOO_OLD,
    WRONG_CLUSTER,
    WRONG_NAME,
    Hello,
    NodeDescription,
    Welcome,
    common_version,
    has_required,
    wrong_name,
)

OTHER_CLUSTER = "this is cluster"  # begins the detail of such a refusal
REPLACED_INCARNATIONS_MAX = 8


class PeerOffers:
    """The offers of one peer: which to refuse, and which are stale.

    A HELLO proves nothing: it may have been delayed while the node that sent it died and another took its name. Only a
    session proves that the peer is alive. Invariant: once a session with another incarnation is established, the
    earlier incarnation is refused, whatever the clocks say.
    """

    def __init__(self, own: NodeDescription) -> None:
        self._own = own
        self.last: tuple[int, int] | None = None  # incarnation and attempt of the last offer that was accepted
        self.connected: int | None = None  # the incarnation of the last session
        self.replaced: list[int] = []  # earlier incarnations, the latest last

    def refusal(self, offer: Hello | Welcome) -> tuple[str, str] | None:
        """Return why ``offer`` can't become a session, as (reason, detail); None: it can."""
        own, their = self._own, offer.node
        is_replaced = their.incarnation in self.replaced
        checks = (
            (WRONG_CLUSTER, their.cluster == own.cluster, f"{OTHER_CLUSTER} {own.cluster!r}, not {their.cluster!r}"),
            (WRONG_NAME, offer.to == own.name, wrong_name(own.name, offer.to)),
            (OWN_NAME, their.name != own.name, f"{own.name} is the name of this node itself"),
            (
                NO_COMMON_VERSION,
                common_version(own.versions, their.versions) is not None,
                f"this node speaks versions {own.versions}, not {their.versions}",
            ),
            (NO_COMMON_VERSION, has_required(their), f"{their.name} {TOO_OLD}"),
            (EARLIER_INCARNATION, not is_replaced, f"another {their.name} has taken over the name"),
        )
        return next(((reason, detail) for reason, is_fine, detail in checks if not is_fine), None)

    def accept(self, offer: Hello | Welcome) -> bool:
        """Record the offer. Return False if it is a duplicate, or older than one that was accepted."""
        incarnation, attempt = self.last or (offer.node.incarnation, 0)
        is_known = incarnation == offer.node.incarnation
        if is_known and (offer.attempt < attempt or (offer.attempt == attempt and isinstance(offer, Hello))):
            return False
        self.last = offer.node.incarnation, offer.attempt
        return True

    def on_session_up(self, incarnation: int) -> None:
        """Record the incarnation of a session that was established."""
        if self.connected is not None and self.connected != incarnation:
            self.replaced = [*self.replaced, self.connected][-REPLACED_INCARNATIONS_MAX:]
        self.connected = incarnation


def other_address(before: NodeDescription, now: NodeDescription) -> str | None:
    """Return where the node ``before`` listens, if ``now`` listens elsewhere and so can't be its next incarnation.

    A port has one owner, so a node with the same name and another port may be a second node of that name: it has to
    wait until the first is down. An equal port proves less: a copied configuration names the same port on another host.
    """
    taken = {endpoint for endpoint in before.endpoints if not endpoint.startswith("ipc://")}
    claimed = {endpoint for endpoint in now.endpoints if not endpoint.startswith("ipc://")}
    return None if taken & claimed or not taken or not claimed else min(taken)
