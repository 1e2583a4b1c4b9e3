"""SystemServer: base of the framework's own servers, on which many processes depend.

No client request can crash it. An unknown call is refused, an unknown cast is dropped, and a TypeError in a typed
method goes to its caller, who passed a wrong argument. A user's server crashes in each of these cases, as in OTP,
because there it is a bug that may have corrupted the state.
"""

import logging
from typing import Any

from zmqcluster.core import Call
from zmqcluster.errors import Refusal, UsageError
from zmqcluster.native.brief_text import outline
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.callbacks import end_with_error
from zmqcluster.otp.server.crash_report import message_text

_log = logging.getLogger("zmqcluster.gen_server")


class SystemServer(GenServer):
    """Base of supervisors, agents, registries and the like."""

    _sheds_load = False  # a call to it runs even if its caller has timed out, see native/process/load_shedding.pxi

    def handle_call(self, request: Any, caller: Call) -> Any:
        """Refuse a request that the subclass does not know."""
        raise Refusal(UsageError(f"{type(self).__name__} does not answer {outline(request)}; see its methods"))

    def handle_cast(self, request: Any) -> Any:
        """Drop a request that the subclass does not know."""
        _log.warning("%s dropped an unexpected cast: %s", type(self).__name__, message_text(request))

    @staticmethod
    async def _on_exception(server: Any, message: Any, error: BaseException) -> None:
        if type(error) is TypeError and isinstance(message, Call) and message.method is not None:
            message.fail(error.with_traceback(None))
        else:
            await end_with_error(server, message, error)
