"""Errors that a typed method declares with ``@call(raises=...)``: raising one refuses the call, and is no crash.

Rule: for the error of another node only builtins, declared classes and their subclasses are built. Nothing is imported.
"""

import builtins
import inspect
from collections.abc import Callable, Coroutine, Iterator
from functools import wraps
from typing import Any
from weakref import WeakValueDictionary

from zmqcluster.errors import ConfigError, Refusal
from zmqcluster.native import declarations
from zmqcluster.native.wire_names import wire_name

ErrorClasses = tuple[type[Exception], ...]
Raises = type[Exception] | ErrorClasses

_ENDS = (StopIteration, StopAsyncIteration)  # never built: an ``await`` or a loop would mistake one for its own end
_BUILTINS: dict[str, type[Exception]] = {
    wire_name(each): each for each in vars(builtins).values() if isinstance(each, type) and issubclass(each, Exception)
}
_declared: WeakValueDictionary[str, type[Exception]] = WeakValueDictionary()  # by wire name


def declare(raises: object) -> ErrorClasses:
    """Declare and return the classes of ``raises=``, which is a class or a tuple of classes, as after ``except``."""
    classes: tuple[Any, ...] = raises if isinstance(raises, tuple) else (raises,)
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, Exception)):
            raise ConfigError(f"raises= takes a subclass of Exception or a tuple of them, not {each!r}")
    _declared.update({wire_name(each): each for each in classes})
    for each in {base for cls in classes for base in cls.__mro__ if not is_builtin(base)}:  # the classes of its fields
        declarations.declare(each)
        declarations.declare(each.__init__)
    return classes


def is_builtin(cls: type) -> bool:
    return cls.__module__ == "builtins"


def known_classes(names: tuple[str, ...], only: ErrorClasses | None = None) -> list[type[Exception]]:
    """Return those that may be built of a class and its bases, which are given by their wire names.

    ``only`` takes the place of all the classes that the program has declared.
    """
    declared = _declared if only is None else {wire_name(each): each for each in only}
    known = {name: declared[name] for name in names if name in declared} | _BUILTINS
    if any(name not in known for name in names):
        roots = [declared[name] for name in names if name in declared]
        known = {wire_name(each): each for root in roots for each in _subclasses(root) if not is_builtin(each)} | known
    return [known[name] for name in names if name in known and not issubclass(known[name], _ENDS)]


def _subclasses(cls: type[Exception]) -> Iterator[type[Exception]]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


def refusing(function: Callable[..., Any], classes: ErrorClasses) -> Callable[..., Any]:
    """Return a handler that calls ``function``, and raises a Refusal for an error of ``classes``."""

    @wraps(function)
    def handler(*arguments: Any, **keywords: Any) -> Any:
        try:
            result = function(*arguments, **keywords)
        except Refusal:
            raise
        except classes as error:
            raise Refusal._declared(error) from None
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
        raise Refusal._declared(error) from None
