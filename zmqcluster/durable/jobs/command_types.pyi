"""Static types of ``start``, ``signal`` and the other commands of a BoundJob.

A handle has the static type of its server. So a command's result has both types: the value that a handler gets, and
the coroutine that a caller awaits. handles.py finds the missing ``await`` that a type checker cannot.
"""

from collections.abc import Awaitable, Coroutine
from typing import Any, overload

from zmqcluster.core import BoundCall

class AwaitableStr(str, Coroutine[Any, Any, str]): ...  # type: ignore[misc]
class AwaitableBool(bool, Coroutine[Any, Any, bool]): ...  # type: ignore[misc]
class AwaitableNone(Coroutine[Any, Any, None]): ...  # type: ignore[misc]

class StartCommand[**P](BoundCall[P, str]):  # type: ignore[misc]
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> AwaitableStr: ...

class BoolCommand[**P](BoundCall[P, bool]):  # type: ignore[misc]
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> AwaitableBool: ...

class NoneCommand[**P](BoundCall[P, None]):  # type: ignore[misc]
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> AwaitableNone: ...

class CommandProperty[**P, R]:
    """The type of a method with ``@command``."""

    @overload
    def __get__[**Q](self: CommandProperty[Q, bool], job: object, owner: type) -> BoolCommand[Q]: ...
    @overload
    def __get__[**Q](self: CommandProperty[Q, Awaitable[None]], job: object, owner: type) -> NoneCommand[Q]: ...
    @overload
    def __get__[**Q](self: CommandProperty[Q, Awaitable[bool]], job: object, owner: type) -> BoundCall[Q, bool]: ...
