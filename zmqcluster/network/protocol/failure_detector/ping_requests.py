"""Indirect probes of SWIM: the requests that other nodes send to this node as their helper."""

from __future__ import annotations

__all__ = ["PingRequests"]


class PingRequests:
    """Ping requests of other nodes that this node has not answered yet.

        target ──> requester ──> the last heartbeat of the target that the requester knows of

    Invariant: a request is answered at most once; the requester repeats it if it needs another answer. Each requester
    has one request per target, so the number of requests is bounded by that of the peers.
    """

    def __init__(self) -> None:
        self.by_target: dict[str, dict[str, int]] = {}

    def add(self, target: str, requester: str, number: int) -> None:
        """Record that ``requester`` asks for a heartbeat of ``target`` after ``number``."""
        self.by_target.setdefault(target, {})[requester] = number

    def pop_answered(self, target: str, number: int) -> list[str]:
        """Remove the requests that the heartbeat ``number`` of ``target`` answers; return their requesters."""
        requests = self.by_target.get(target)
        if not requests:
            return []
        answered = [requester for requester, known in requests.items() if number > known]
        for requester in answered:
            del requests[requester]
        if not requests:
            del self.by_target[target]
        return answered

    def pop_all(self, target: str) -> list[tuple[str, int]]:
        """Remove all requests about ``target``; return each requester with the heartbeat that it knows of."""
        return list(self.by_target.pop(target, {}).items())

    def drop_requester(self, requester: str) -> None:
        """Remove all requests of ``requester``."""
        for target, requests in list(self.by_target.items()):
            requests.pop(requester, None)
            if not requests:
                del self.by_target[target]
