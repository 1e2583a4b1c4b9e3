"""Types of ``GenServer.start`` and ``start_link``, for type checkers: the arguments are those of the server's ``init``.

    start(1, note="x")              all arguments are checked
    start(1, name="DON-7")          the same
    start(1, name="DON-7", note=7)  keywords of ``init`` are not checked beside ``name`` or ``timeout_s``, the rest is

A checker cannot add a keyword to the parameters of another function, so where there is one, each number of arguments
has overloads of its own, one with ``name`` and one with ``timeout_s``. There is no module behind this stub.
"""

# mypy: disable-error-code="overload-cannot-match"
# pyright: reportOverlappingOverload=false

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Protocol, TypedDict, Unpack, overload

from zmqcluster.ids import Via

__all__ = ["Init", "Starter"]

Name = str | Via | None
Seconds = float | None
type Started[S] = Coroutine[Any, Any, S]

class Init[InitMethod, S](Protocol):
    """A server class with this ``init``, and handles of the type ``S``."""

    @property
    def init(self) -> InitMethod: ...
    def at(self, dest: Any, /) -> S: ...

# Server classes whose init takes at least so many positional arguments.
type Takes0[S] = Init[Callable[..., Any], S]
type Takes1[A, S] = Init[Callable[Concatenate[A, ...], Any], S]
type Takes2[A, B, S] = Init[Callable[Concatenate[A, B, ...], Any], S]
type Takes3[A, B, C, S] = Init[Callable[Concatenate[A, B, C, ...], Any], S]
type Takes4[A, B, C, D, S] = Init[Callable[Concatenate[A, B, C, D, ...], Any], S]
type Takes5[A, B, C, D, E, S] = Init[Callable[Concatenate[A, B, C, D, E, ...], Any], S]

class StartOptions(TypedDict, total=False):
    name: Name
    timeout_s: Seconds

class InitNeedsMoreArguments:
    """What a start with too few arguments returns: it cannot be awaited."""

class Starter:
    """Base of GenServer for type checkers."""

    @overload
    @classmethod
    def start[**P, S](cls: type[Init[Callable[P, Any], S]], *arguments: P.args, **keywords: P.kwargs) -> Started[S]: ...
    @overload
    @classmethod
    def start[S](cls: type[Init[Callable[[], Any], S]], **options: Unpack[StartOptions]) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, S](cls: type[Init[Callable[[A], Any], S]], a: A, /, **options: Unpack[StartOptions]) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, S](
        cls: type[Init[Callable[[A, B], Any], S]], a: A, b: B, /, **options: Unpack[StartOptions]
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, S](
        cls: type[Init[Callable[[A, B, C], Any], S]], a: A, b: B, c: C, /, **options: Unpack[StartOptions]
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, S](
        cls: type[Init[Callable[[A, B, C, D], Any], S]], a: A, b: B, c: C, d: D, /, **options: Unpack[StartOptions]
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, E, S](
        cls: type[Init[Callable[[A, B, C, D, E], Any], S]],
        a: A,
        b: B,
        c: C,
        d: D,
        e: E,
        /,
        **options: Unpack[StartOptions],
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[S](cls: type[Takes0[S]], *, name: Name, timeout_s: Seconds = None) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[S](cls: type[Takes0[S]], *, timeout_s: Seconds) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, S](
        cls: type[Takes1[A, S]], a: A, /, *, name: Name, timeout_s: Seconds = None
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, S](cls: type[Takes1[A, S]], a: A, /, *, timeout_s: Seconds) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, S](
        cls: type[Takes2[A, B, S]], a: A, b: B, /, *, name: Name, timeout_s: Seconds = None
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, S](cls: type[Takes2[A, B, S]], a: A, b: B, /, *, timeout_s: Seconds) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, C, S](
        cls: type[Takes3[A, B, C, S]], a: A, b: B, c: C, /, *, name: Name, timeout_s: Seconds = None
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, C, S](
        cls: type[Takes3[A, B, C, S]], a: A, b: B, c: C, /, *, timeout_s: Seconds
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, C, D, S](
        cls: type[Takes4[A, B, C, D, S]], a: A, b: B, c: C, d: D, /, *, name: Name, timeout_s: Seconds = None
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[A, B, C, D, S](
        cls: type[Takes4[A, B, C, D, S]], a: A, b: B, c: C, d: D, /, *, timeout_s: Seconds
    ) -> InitNeedsMoreArguments: ...
    @overload
    @classmethod
    def start[S](cls: type[Takes0[S]], *, name: Name, timeout_s: Seconds = None, **keywords: Any) -> Started[S]: ...
    @overload
    @classmethod
    def start[S](cls: type[Takes0[S]], *, timeout_s: Seconds, **keywords: Any) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, S](
        cls: type[Takes1[A, S]], a: A, /, *, name: Name, timeout_s: Seconds = None, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, S](cls: type[Takes1[A, S]], a: A, /, *, timeout_s: Seconds, **keywords: Any) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, S](
        cls: type[Takes2[A, B, S]], a: A, b: B, /, *, name: Name, timeout_s: Seconds = None, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, S](
        cls: type[Takes2[A, B, S]], a: A, b: B, /, *, timeout_s: Seconds, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, S](
        cls: type[Takes3[A, B, C, S]], a: A, b: B, c: C, /, *, name: Name, timeout_s: Seconds = None, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, S](
        cls: type[Takes3[A, B, C, S]], a: A, b: B, c: C, /, *, timeout_s: Seconds, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, S](
        cls: type[Takes4[A, B, C, D, S]],
        a: A,
        b: B,
        c: C,
        d: D,
        /,
        *,
        name: Name,
        timeout_s: Seconds = None,
        **keywords: Any,
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, S](
        cls: type[Takes4[A, B, C, D, S]], a: A, b: B, c: C, d: D, /, *, timeout_s: Seconds, **keywords: Any
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, E, S](
        cls: type[Takes5[A, B, C, D, E, S]],
        a: A,
        b: B,
        c: C,
        d: D,
        e: E,
        /,
        *more: Any,
        name: Name,
        timeout_s: Seconds = None,
        **keywords: Any,
    ) -> Started[S]: ...
    @overload
    @classmethod
    def start[A, B, C, D, E, S](
        cls: type[Takes5[A, B, C, D, E, S]],
        a: A,
        b: B,
        c: C,
        d: D,
        e: E,
        /,
        *more: Any,
        timeout_s: Seconds,
        **keywords: Any,
    ) -> Started[S]: ...

    start_link = start
