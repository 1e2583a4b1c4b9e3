"""``Finding``, and the phrases that all checks share."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal

from zmqcluster.tools.monitoring.text_table import listed
from zmqcluster.tools.monitoring.traffic.rows import SubscriptionRow, Summary

FINDINGS_MAX = 20  # of each check
NAMES_MAX = 4
RECENT_S = 300.0  # an older event is only a note

Kind = Literal[
    "not_answering",
    "unreachable",
    "full_link",
    "wrong_type",
    "hung_service",
    "hung_handler",
    "long_call",
    "timeouts",
    "unread_subscriptions",
    "slow_subscriber",
    "gaps",
    "silent_publisher",
    "waiting_publisher",
    "dead_publisher",
    "not_connected",
    "no_server",
    "failing_service",
    "failing_handler",
    "mistyped_scope",
    "mistyped_topic",
    "late_subscriber",
    "no_publisher",
    "no_subscriber",
    "failed_messages",
    "failing_consumer",
    "no_member",
    "unmatched_messages",
    "bypassed_queue",
    "uncounted_queues",
    "server_down",
    "crashing_server",
    "unknown_queues",
    "went_down",
    "cluster",
]
# A healthy program can cause these findings too, so they may be notes.
DOUBTS: tuple[Kind, ...] = (
    "waiting_publisher", "slow_subscriber", "failing_handler", "uncounted_queues", "unknown_queues", "cluster",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Finding:
    """``name`` is a topic, a pattern or a service, and ``nodes`` are where to look. ``text`` contains users' text.

    A ``command`` follows the text, and is quoted for a shell.
    """

    # ``topics --json`` prints the fields in this order.
    kind: Kind
    is_problem: bool = field(kw_only=True)
    scope: str | None = field(default=None, kw_only=True)
    name: str | None = field(default=None, kw_only=True)
    nodes: tuple[str, ...] = field(kw_only=True)
    text: str
    command: str = field(default="", kw_only=True)

    @property
    def needs_attention(self) -> bool:
        """Whether nobody can say beside it that all is well."""
        return self.is_problem or self.kind in DOUBTS

    def with_command(self) -> str:
        """Return the text for a terminal."""
        return f"{self.text}: {self.command}" if self.command else self.text


def names_of(summary: Summary, nodes: Iterable[str]) -> str:
    return listed([summary.programs[node] for node in nodes], NAMES_MAX)


def topics_of(subscriptions: Iterable[SubscriptionRow]) -> str:
    wanted = dict.fromkeys(repr(each.topic) for row in subscriptions for each in row.filters)
    return listed(list(wanted), NAMES_MAX)


def caveat(summary: Summary, scope: str) -> str:
    if _is_complete(summary, scope):
        return ""
    return ", as far as is known"


def _is_complete(summary: Summary, scope: str) -> bool:
    return not summary.silent and scope not in summary.partial_scopes
