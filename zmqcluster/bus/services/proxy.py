"""``bus.proxy``: calls a service with the signature of a function, its *contract*, which is never called.

    a call ──> bind to the contract ──> encode and check the arguments ──> a request or a stream ──> decode the result

The contract is read once. The calls are in native/bus/requests.pxi.
"""

import inspect
from collections import abc
from collections.abc import Callable
from types import MethodType
from typing import Any, Union

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.services.parameters import ServiceParameters, is_generator
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.streams import AsyncServiceStream, ServiceStream
from zmqcluster.bus.values import Decoder
from zmqcluster.core import BaseDecoder, BaseProxy, ServerAction
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.native.declared_errors import declare
from zmqcluster.native.long_payload import Payload
from zmqcluster.values.hint import Hint

STREAMS = (abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator, abc.AsyncIterable)
UNUSABLE_RESULT = "the proxy of {!r} cannot decode by the return annotation of its contract: {}"


def new_proxy(
    lifetime: Lifetime, name: str, function: object, timeout_s: float | None, raises: object, *, is_async: bool
) -> Callable[..., Any]:
    """The body of ``Bus.proxy`` and ``AsyncBus.proxy``. Raises ConfigError."""
    name = REQUESTER.checked(name, timeout_s)
    contract = _contract_of(function)
    parameters = ServiceParameters(name, contract, is_served=False)
    try:
        is_stream, hint = _result_of(contract, parameters)
        decoder = REQUESTER.decoder if hint is None else ResultDecoder(hint, name, is_stream)
    except (ConfigError, NameError) as error:
        raise ConfigError(UNUSABLE_RESULT.format(name, error)) from None
    cls = (AsyncStreamProxy if is_stream else AsyncProxy) if is_async else (StreamProxy if is_stream else BlockingProxy)
    proxy = cls(REQUESTER, lifetime, name, timeout_s, decoder, declare(raises))
    proxy.describe(contract, parameters)
    return inspect.markcoroutinefunction(proxy) if cls is AsyncProxy else proxy


def _contract_of(function: Any) -> Callable[..., Any]:
    """Return a server's ``@call`` or ``@stream`` method, of its class or of a handle, as a method without ``self``."""
    bound = function._bus_target() if hasattr(type(function), "_bus_target") else function
    if isinstance(getattr(bound, "server_class", None), type):
        function = getattr(bound.server_class, bound.name)
    if type(function).__module__.startswith("zmqcluster.") and hasattr(function, "raises"):
        return MethodType(function.function, function)
    if not callable(function) or isinstance(function, type):
        raise ConfigError(f"proxy takes a function with the signature of the service, not {function!r:.100}")
    contract: Callable[..., Any] = function
    return contract


def _result_of(contract: Callable[..., Any], parameters: ServiceParameters) -> tuple[bool, Hint | None]:
    """Return whether the service is a stream, and the type of its result or of its items, if the contract has one."""
    annotation = parameters.signature.return_annotation
    hint = parameters.hint_of(Any if annotation is inspect.Signature.empty else annotation)
    cls, arguments = hint.split()
    if cls in (abc.Awaitable, abc.Coroutine):
        hint = arguments[-1] if arguments else Hint(Any)
        cls, arguments = hint.split()
    is_stream = cls in STREAMS or is_generator(contract)
    if is_stream:
        hint = arguments[0] if arguments else Hint(Any)
        cls, arguments = hint.split()
    members = [each.split()[0] for each in arguments] if cls is Union else [cls]
    is_open = all(each is Any or (isinstance(each, type) and issubclass(each, ServerAction)) for each in members)
    return is_stream, None if is_open else hint


class ResultDecoder(Decoder):
    """Decodes the results or items of one service, and names that in its errors."""

    def __init__(self, hint: Hint, name: str, is_stream: bool) -> None:
        super().__init__(hint)
        self.reads_results = True
        self._place = f"{'an item' if is_stream else 'the result'} of the service {name!r} does not fit its contract"

    def decode_by_annotations(self, payload: Payload | memoryview, enum_values: str | None) -> Any:
        try:
            return super().decode_by_annotations(payload, enum_values)
        except DecodeError as error:
            raise DecodeError(error.offset, f"{self._place}: {error.problem}") from error.__cause__


class Proxy(BaseProxy):
    """What does not depend on how the caller waits. It is no function, so a class attribute can hold it."""

    def describe(self, contract: Callable[..., Any], parameters: ServiceParameters) -> None:
        self._parameters = parameters
        self.__signature__ = parameters.signature
        self.__name__ = self.__qualname__ = getattr(contract, "__name__", self.name)
        self.__doc__ = contract.__doc__

    def __repr__(self) -> str:
        return f"<proxy of the service {self.name!r}>"

    # --- called by the core

    def decoders_for(self, positional_count: int, keywords: tuple[str, ...]) -> list[BaseDecoder]:
        """Return one for each argument. Raises TypeError if the contract takes no such call."""
        if error := self._parameters.binding_error(positional_count, keywords):
            raise error
        return [self._parameters.decoder_of(place) for place in (*range(positional_count), *keywords)]

    def check(self, decoder: BaseDecoder, place: int | str, value: object, payload: bytes) -> None:
        """Raise TypeError if a service with this contract would refuse the argument."""
        try:
            decoder.convert(value, payload)
            return
        except Exception:  # as in the service, the annotations decide then
            pass
        try:
            decoder.decode(payload)
        except DecodeError as error:
            raise TypeError(self._parameters.misfit(place, error)) from None


class BlockingProxy(Proxy):
    def __call__(self, /, *arguments: object, **keywords: object) -> Any:
        return self.request(arguments, keywords)


class AsyncProxy(Proxy):
    def __call__(self, /, *arguments: object, **keywords: object) -> Any:
        return self.prepare(arguments, keywords)


class StreamProxy(Proxy):
    def __call__(self, /, *arguments: object, **keywords: object) -> Any:
        return ServiceStream(self.lifetime, self.new_request(arguments, keywords), self.decoder)


class AsyncStreamProxy(Proxy):
    def __call__(self, /, *arguments: object, **keywords: object) -> Any:
        return AsyncServiceStream(self.lifetime, self.new_request(arguments, keywords), self.decoder)
