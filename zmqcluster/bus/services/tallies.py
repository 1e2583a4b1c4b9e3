"""The counts of the requests of one scope, which exist before any Bus makes a request."""

from zmqcluster.core import Scheduler, Tallies


class RequestTallies:
    """The Buses of a scope share them, so that the counts outlast each Bus."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.requests = Tallies(scheduler)  # by the node of the server; "" counts the searches for one
        self.timeouts = Tallies(scheduler)  # the same; "" counts those that were not sent
