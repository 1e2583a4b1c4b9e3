"""The errors with which a server refuses the call for a stored message, which then loses no attempt.

Between nodes, each travels as a LinkBusy whose first field is a label, because release 0.9 reads only that form.
"""

from __future__ import annotations

from zmqcluster.errors import ClusterError

__all__ = ["REFUSAL_LABELS", "CallWithdrawn", "NoRoom"]


class NoRoom(ClusterError):
    """The method of a durable server has hit a capacity limit, such as TooManyJobs. None of its changes were saved."""


class CallWithdrawn(ClusterError):
    """The consumer has withdrawn the call while it waited in the server's mailbox, so the method did not start."""


REFUSAL_LABELS = {NoRoom: "no room", CallWithdrawn: "a withdrawn call"}
