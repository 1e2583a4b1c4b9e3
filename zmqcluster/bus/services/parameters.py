"""The parameters of a service's function, or of the contract of a proxy, with their decoders; and the function's kind.

The *place* of an argument is its position, or its keyword. All of this is thread-safe.
"""

import inspect
import logging
from collections.abc import Callable
from functools import lru_cache, partial
from inspect import Parameter, Signature
from typing import Any

from zmqcluster.bus.values import Decoder
from zmqcluster.errors import DecodeError
from zmqcluster.native.annotations import named_by, scope_of, signature
from zmqcluster.values.hint import Hint, Undefined
from zmqcluster.values.rules import BUS

log = logging.getLogger("zmqcluster.bus")

UNCHECKED = "service %r: %r arrives unchecked, because its annotation cannot be used: %r"
PLACES_MAX = 256
NAMED_KINDS = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
FORMS: dict[int, str] = {Parameter.VAR_POSITIONAL: "*{}", Parameter.KEYWORD_ONLY: "{}=", Parameter.VAR_KEYWORD: "**{}"}
ANY_ARGUMENTS = Signature(
    [Parameter("arguments", Parameter.VAR_POSITIONAL), Parameter("keywords", Parameter.VAR_KEYWORD)]
)


class ServiceParameters:
    """Those of ``function``, which is served as the service ``name``, or is its contract.

    Attributes:
        decoders: One for each positional parameter.
        further_decoder: For the positional arguments after those.
        decoder_of: Returns the decoder for a place.
    """

    def __init__(self, name: str, function: Callable[..., Any], *, is_served: bool) -> None:
        self._name = name
        self._is_served = is_served
        self._scope = scope_of(_defining(function), {})
        try:
            self.signature = signature(function)
        except ValueError:  # some built-in functions have no signature
            self.signature = ANY_ARGUMENTS
        parameters = self.signature.parameters.values()
        by_kind = {each.kind: each for each in parameters}
        self._positional = [each for each in parameters if each.kind <= Parameter.VAR_POSITIONAL]
        self._by_keyword = {each.name: each for each in parameters if each.kind in NAMED_KINDS}
        self._further_keywords = by_kind.get(Parameter.VAR_KEYWORD)
        self._decoders_by_name: dict[str, Decoder] = {}
        self._unchecked = Decoder()
        self.decoder_of = lru_cache(PLACES_MAX)(self._decoder_of)  # a service calls it for each keyword argument
        self.decoders = [self._decoder(each) for each in self._positional if each.kind < Parameter.VAR_POSITIONAL]
        self.further_decoder = self._decoder(by_kind.get(Parameter.VAR_POSITIONAL))

    def _decoder_of(self, place: int | str) -> Decoder:
        """That of a keyword is made on first use, because a ``partial`` often binds one to what cannot be sent."""
        if isinstance(place, str):
            return self._decoder(self._by_keyword.get(place, self._further_keywords))
        return self.decoders[place] if place < len(self.decoders) else self.further_decoder

    def _decoder(self, parameter: Parameter | None) -> Decoder:
        if parameter is None or parameter.annotation is parameter.empty:
            return self._unchecked
        if parameter.name not in self._decoders_by_name:
            try:
                decoder = Decoder(self.hint_of(parameter.annotation), BUS._replace(is_of_service=self._is_served))
            except Exception as error:
                decoder = self._unchecked
                if self._is_served:  # otherwise the service still checks the argument
                    log.warning(UNCHECKED, self._name, parameter.name, error)
            self._decoders_by_name[parameter.name] = decoder
        return self._decoders_by_name[parameter.name]

    def hint_of(self, annotation: Any) -> Hint:
        """Raises NameError if the annotation names a class that is imported only for type checkers."""
        for each in named_by(annotation, self._scope):
            found = Hint(each, self._scope).split()[0] if isinstance(each, str) else None
            if isinstance(found, type) and issubclass(found, Undefined):
                raise NameError(f"name {each!r} is not defined")
        return Hint(annotation, self._scope)

    # --- errors

    def misfit(self, place: int | str, error: DecodeError) -> str:
        """Return the text for an argument that has the wrong type."""
        if isinstance(place, str):
            shown = repr(place)
        elif self._positional:
            shown = f"{place + 1} ({_shown(self._positional[min(place, len(self._positional) - 1)])})"
        else:
            shown = str(place + 1)
        return f"argument {shown} of the service {self._name!r}: {error.problem}"

    def binding_error(self, positional_count: int, keywords: tuple[str, ...]) -> TypeError | None:
        """Return the error if such arguments do not fit the signature."""
        try:
            self.signature.bind(*range(positional_count), **dict.fromkeys(keywords))
        except TypeError as problem:
            count = positional_count + len(keywords)
            given = "1 argument" if count == 1 else f"{count} arguments"
            names = ", ".join(map(_shown, self.signature.parameters.values()))
            return TypeError(f"the service {self._name!r} takes ({names}), and got {given}: {problem}")
        return None


def _shown(parameter: Parameter) -> str:
    """Without its default, which may be a secret."""
    return FORMS.get(parameter.kind, "{}").format(parameter.name)


def _defining(function: Callable[..., Any]) -> Any:
    """Return the function whose module has the names in the annotations."""
    while isinstance(function, partial) and not hasattr(function, "__wrapped__"):
        function = function.func
    return inspect.unwrap(function)


# --- Tells what kind of function a service has, without calling it.
#
# A decorator may turn a function into anything, so only the outermost layer is certain.

LAYERS_MAX = 100  # ``__wrapped__`` may form a cycle


def is_generator(function: Callable[..., Any]) -> bool:
    """Whether it is surely a generator function, plain or async."""
    return _is_generator(_layers_of(function)[0])


def is_async_generator(function: Callable[..., Any]) -> bool:
    """Whether it is surely an async generator function, whose call cannot block."""
    return inspect.isasyncgenfunction(_layers_of(function)[0])


def may_be_generator(function: Callable[..., Any]) -> bool:
    return any(map(_is_generator, _layers_of(function)))


def may_be_async(function: Callable[..., Any]) -> bool:
    layers = [function, *_layers_of(function)]  # an object may be marked as async, as AsyncMock is
    return any(inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each) for each in layers)


def _layers_of(function: Callable[..., Any]) -> list[Any]:
    """Return the function that a call runs first, and then those that it wraps according to ``functools.wraps``."""
    layers: list[Any] = []
    layer: Any = function
    while callable(layer) and len(layers) < LAYERS_MAX:
        while isinstance(layer, partial):
            layer = layer.func
        if not inspect.isroutine(layer) and inspect.isfunction(type(layer).__call__):  # a callable object
            layers.append(type(layer).__call__)
        else:
            layers.append(layer)
        layer = getattr(layer, "__wrapped__", None) or getattr(layers[-1], "__wrapped__", None)
    return layers


def _is_generator(layer: Any) -> bool:
    """One of ``types.coroutine`` is awaited instead."""
    if inspect.isgeneratorfunction(layer):
        return not layer.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE
    return inspect.isasyncgenfunction(layer)
