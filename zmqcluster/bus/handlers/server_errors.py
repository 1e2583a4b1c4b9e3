"""The errors by which a handler that calls a server's method tells the Bus what became of the call.

They are internal. The cause of each is the error of the call itself.
"""


class HandlerNotStarted(Exception):
    """The server's method did not start, and never will. The request or stored message can safely go elsewhere."""


class HandlerStopped(Exception):
    """The server's supervisor has stopped it during the method, which is no failure of the stored message."""


class RequestExpired(Exception):
    """The method has not replied within the timeout of the request that it handles."""


class ServerFailure(Exception):
    """The server crashed or became unreachable while its method may have been running.

    Attributes:
        pause_s: How long this program must fetch nothing from the stored queue, in seconds. The pause follows only
            a crash that counts towards a restart limit, and keeps a few bad messages from exhausting that limit.
    """

    def __init__(self, text: str, pause_s: float = 0.0) -> None:
        super().__init__(text)
        self.pause_s = pause_s
