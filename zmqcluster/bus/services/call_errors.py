"""Plain errors for a request whose arguments or result do not fit the function of its service."""

from __future__ import annotations

import traceback
from inspect import Parameter, Signature

from zmqcluster.errors import DecodeError, EncodeError

__all__ = ["CallErrors"]

CORE_MODULES = ("zmqcluster._core", "zmqcluster.native.")
UNKNOWN_GENERATOR = (
    "return a list for bus.request. For bus.stream, serve the generator function itself, a functools.partial of it, "
    "or a wrapper with functools.wraps"
)


class CallErrors:
    """The errors of the service ``name``, for any thread."""

    def __init__(self, name: str, signature: Signature, takes_streams: bool) -> None:
        self._service = f"the service {name!r}"
        self._signature = signature
        self._advice = f"write `with bus.stream({name!r}, ...) as items:`" if takes_streams else UNKNOWN_GENERATOR
        parameters = signature.parameters.values()
        self._names = [_shown(each) for each in parameters if each.kind <= Parameter.VAR_POSITIONAL]

    def misfit(self, position: int, error: DecodeError) -> DecodeError:
        """Return the error for an argument that has the wrong type."""
        name = f" ({self._names[min(position, len(self._names) - 1)]})" if self._names else ""
        return DecodeError(error.offset, f"argument {position + 1}{name} of {self._service}: {error.problem}")

    def explained(self, error: BaseException, arguments_count: int) -> BaseException:
        """Return what a call has raised. If the function has not raised it, it is plain, and has no traceback."""
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)][1:]  # the first one has caught it
        if not all(frame.f_globals.get("__name__", "").startswith(CORE_MODULES) for frame in frames):
            return error
        if type(error) is EncodeError and error.path == "message" and "generator cannot be" in error.problem:
            return EncodeError("the result", f"it is a generator: {self._advice}")
        if type(error) is TypeError:
            try:
                self._signature.bind(*range(arguments_count))
            except TypeError as problem:
                given = "1 argument" if arguments_count == 1 else f"{arguments_count} arguments"
                return TypeError(f"{self._service} takes ({', '.join(self._names)}), and got {given}: {problem}")
        return error.with_traceback(None)


def _shown(parameter: Parameter) -> str:
    """Without its default, which may be a secret."""
    return f"*{parameter.name}" if parameter.kind is Parameter.VAR_POSITIONAL else parameter.name
