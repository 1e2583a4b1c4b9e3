"""Errors that a typed method declares with ``@call(raises=...)``: raising one refuses the call, and is no crash."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from zmqcluster.errors import ConfigError, Refusal

__all__ = ["declare", "refusing"]

ErrorClasses = tuple[type[Exception], ...]


def declare(raises: object) -> ErrorClasses:
    """Return the classes of ``raises=``, which is a class or a tuple of classes, as after ``except``."""
    classes: tuple[Any, ...] = raises if isinstance(raises, tuple) else (raises,)
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, Exception)):
            raise ConfigError(f"raises= takes a subclass of Exception or a tuple of them, not {each!r}")
    return classes


def refusing(function: Callable[..., Any], classes: ErrorClasses) -> Callable[..., Any]:
    """Return a handler that calls ``function``, and raises a Refusal for an error of ``classes``."""

    @wraps(function)
    def handler(*arguments: Any, **keywords: Any) -> Any:
        try:
            result = function(*arguments, **keywords)
        except Refusal:
            raise
        except classes as error:
            raise Refusal(error) from None
        except TypeError as error:
            if error.__traceback__ is not None and error.__traceback__.tb_next is None:  # the arguments do not fit
                raise Refusal(error.with_traceback(None)) from None
            raise
        return _refusing_later(result, classes) if inspect.iscoroutine(result) else result

    @wraps(function)
    async def async_handler(*arguments: Any, **keywords: Any) -> Any:
        return await handler(*arguments, **keywords)

    return async_handler if inspect.iscoroutinefunction(function) else handler


async def _refusing_later(coroutine: Coroutine[Any, Any, Any], classes: ErrorClasses) -> Any:
    try:
        return await coroutine
    except Refusal:
        raise
    except classes as error:
        raise Refusal(error) from None
