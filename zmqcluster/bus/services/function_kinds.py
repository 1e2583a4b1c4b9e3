"""Tells what kind of function a service has, without calling it.

A decorator may turn a function into anything, so only the outermost layer is certain.
"""

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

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
