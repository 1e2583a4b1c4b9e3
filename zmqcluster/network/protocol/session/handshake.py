"""Control messages that open and close a session, and the terms that two nodes agree on.

    A dials B                                   B
    HELLO(epoch a)        ------------------->  valid: chooses epoch b and dials A back
                          <-------------------  WELCOME(epoch b, echo a)      on B's own connection
    up; READY(a ^ b)      ------------------->  up
    NEIGHBOURS(a ^ b)     <------------------>  if both have the capability "mesh"
    GOODBYE(a ^ b)        ------------------->  down: "left"
    down: "stopped"       <-------------------  GOODBYE_ACK(a ^ b)

Each node sends its frames on the connection that it dialled. The exception is a REFUSED that answers HELLO or WELCOME:
it goes back on the inbound connection, which the dialler reads until its session is up. A HELLO with the
capability DUPLEX asks B to send all its frames that way, in place of dialling back.

Each node draws a new half of the epoch for every attempt, so a frame of another session is recognised. ``attempt``
grows with every attempt of a node's incarnation, so a HELLO that arrives after a later one is known to be stale.
Source: erl_dist_protocol. There the handshake proves the cookie; here the connection was authenticated before.
"""

from collections.abc import Iterable

from zmqcluster.ids import other_spelling
from zmqcluster.support.frozen import frozen

VERSION_MIN = 1
VERSION_MAX = 1

# The oldest release whose nodes may join, and its capabilities. A peer that lacks one of them is refused, so no code
# checks for them. They are still announced, because nodes of that release look for them.
OLDEST_RELEASE = "0.10.0"
REQUIRED = (  # see docs/internals/wire-format.md
    *("failures", "signed", "metadata", "hosts", "strong", "trace"),
    *("errors", "receipts", "notes", "deadlines", "pressure", "mail", "shards", "indexes"),
    *("broadcasts", "arguments", "pick", "alive", "forgets", "letters", "greets", "stamps", "digests", "ends"),
    *("credit", "enums", "room"),
)
TOO_OLD = (
    f"runs a release before {OLDEST_RELEASE}: upgrade the cluster to zmqcluster {OLDEST_RELEASE} first, "
    "or stop all nodes of the older release before you start this one"
)

# Optional capabilities. Two nodes use one only if both have it.
HIDDEN = "hidden"  # not listed by nodes(). Source: the hidden nodes of Erlang
MESH = "mesh"  # sends and reads NEIGHBOURS
COPIES = "copies"  # has ``store="copies"``: holds replicas of saved states, and reads the messages ``copies.*``
WATCH = "watch"  # reads WATCH and expects few digests in a large cluster: see failure_detector/watch_list.py
MEMORY = "memory"  # reads the envelope MEMORY: see native/connection/shared_memory.pxi
QUIET = "quiet"  # a Bus has started it, and peers of its host need not watch it: see failure_detector/watch_list.py
TEXTS = "texts"  # its texts for bytes need not be Base64: see runtime/broadcasts/driver.py
DEADLOCKS = "deadlocks"  # reads ``broadcast.deadlock_probe``: see runtime/broadcasts/protocol/wait_cycles.py
EARLIER = "earlier"  # answers ``broadcast.earlier_values_wanted``: see bus/retained.py
CLIENT = "client"  # runs no workers and no cluster supervisor, see program/client.py. Its peers need not have it
DIALS = "dials"  # may be unreachable, and dials the nodes that a RELAY frame names: see runtime/connections/relay/
DUPLEX = "duplex"  # only in the HELLO of such a peer, over tcp

RELAYED = "relayed://"  # in place of an endpoint: a tunnel through a node

# Reasons of REFUSED for a node that is misconfigured or can't be reached. Both nodes log them.
WRONG_CLUSTER = "cluster"
WRONG_NAME = "name"
OWN_NAME = "own_name"
NO_COMMON_VERSION = "version"  # also for a node that is older than OLDEST_RELEASE, which logs no unknown reason
EARLIER_INCARNATION = "incarnation"
NAME_TAKEN = "taken"
UNREACHABLE = "unreachable"
IMPOSTOR = "impostor"  # the connection was authenticated as another node's
FAULTS = frozenset(
    {WRONG_CLUSTER, WRONG_NAME, OWN_NAME, NO_COMMON_VERSION, EARLIER_INCARNATION, NAME_TAKEN, UNREACHABLE, IMPOSTOR}
)

# Reasons of REFUSED for an attempt or a session that is over.
STALE = "stale"
ENDED = "ended"
LEAVING = "leaving"

OTHER_CLUSTER = "this is cluster"  # begins the detail of WRONG_CLUSTER
REPLACED_INCARNATIONS_MAX = 8  # earlier incarnations of a peer that are remembered


@frozen
class NodeDescription:
    """Description of a node in its HELLO and WELCOME.

    ``endpoints`` accept connections (the field ``links`` on the wire); ``gossip`` are the endpoints of its PUB socket.
    In both, the preferred endpoint is first.
    """

    name: str
    incarnation: int
    cluster: str
    versions: tuple[int, int] = (VERSION_MIN, VERSION_MAX)
    capabilities: tuple[str, ...] = (*REQUIRED, TEXTS)
    endpoints: tuple[str, ...] = ()
    gossip: tuple[str, ...] = ()


@frozen
class Hello:
    """Request of ``node`` for a session with the node named ``to``; ``epoch`` is its half of the session's epoch."""

    node: NodeDescription
    to: str
    epoch: int
    attempt: int


@frozen
class Welcome:
    """Acceptance of the HELLO whose epoch was ``echo``; ``epoch`` is the other half."""

    node: NodeDescription
    to: str
    epoch: int
    attempt: int
    echo: int


@frozen
class Refused:
    """Refusal or end of the session ``epoch``: the half that the receiver sent, or the epoch of the whole session."""

    epoch: int
    reason: str
    detail: str = ""


@frozen
class Ready:
    """The session ``epoch`` is up on the node ``name``. Repeated while it is up: a peer that lost it reconnects."""

    name: str
    epoch: int


@frozen
class Goodbye:
    """The sender leaves the cluster; no frame follows in the session ``epoch``.

    ``crash`` is the class of the exception with which its program ends, if any. The exception's text is never sent.
    """

    epoch: int
    crash: str = ""


@frozen
class GoodbyeAck:
    """All frames of ``epoch`` up to the GOODBYE have arrived."""

    epoch: int


@frozen
class Neighbour:
    """A node that the sender is connected to, and the endpoints that accept connections to it."""

    name: str
    incarnation: int
    endpoints: tuple[str, ...]


@frozen
class Neighbours:
    """Some of the nodes that the sender is connected to. Sent when the session ``epoch`` is up."""

    epoch: int
    nodes: tuple[Neighbour, ...]


Control = Hello | Welcome | Refused | Ready | Goodbye | GoodbyeAck | Neighbours


@frozen
class Terms:
    """Terms of a session: the protocol version, and the capabilities that both nodes have, sorted."""

    version: int
    capabilities: tuple[str, ...]


def terms(ours: NodeDescription, theirs: NodeDescription) -> Terms | None:
    """Return the terms of a session, equal on both nodes; None: there is no common version."""
    version = common_version(ours.versions, theirs.versions)
    common = sorted(set(ours.capabilities) & set(theirs.capabilities))
    return None if version is None else Terms(version, tuple(common))


def local_endpoints(endpoints: Iterable[str]) -> tuple[str, ...]:
    return tuple(each for each in endpoints if each.startswith("ipc://"))


def has_required(node: NodeDescription) -> bool:
    """Return whether a node has the capabilities of OLDEST_RELEASE."""
    return set(REQUIRED) <= set(node.capabilities)


def is_too_old(problem: str) -> bool:
    """Whether a refusal's detail, or the problem of a failed connection, says that a node predates OLDEST_RELEASE."""
    return TOO_OLD in problem


def wrong_name(own: str, dialled: str) -> str:
    """Return the detail of WRONG_NAME. Peers read it, so its words stay as they are."""
    return f"this is {own}, not {dialled}"


def is_spelled_otherwise(dialled: str, problem: str) -> bool:
    """Whether a refusal's detail, or the problem of a failed connection, names the other spelling of ``dialled``."""
    actual = other_spelling(dialled)
    return actual is not None and wrong_name(actual, dialled) in problem


def common_version(ours: tuple[int, int], theirs: tuple[int, int]) -> int | None:
    """Return the highest version in both ranges, or None."""
    highest = min(ours[1], theirs[1])
    return highest if highest >= max(ours[0], theirs[0]) else None


# --- checks of a peer's offers


class PeerOffers:
    """The offers of one peer: which to refuse, and which are stale. An *offer* is a HELLO or a WELCOME.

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
