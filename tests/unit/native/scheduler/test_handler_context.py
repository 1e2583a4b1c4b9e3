"""Context variables that handlers set: no other handler, process or caller sees them."""

import contextvars
from typing import Any

import zmqcluster as zc
from tests.support.running import run

REQUEST: contextvars.ContextVar[Any] = contextvars.ContextVar("REQUEST", default="-")


class Server(zc.GenServer):
    @zc.call
    def seen(self) -> Any:
        return REQUEST.get()

    @zc.call
    def bind(self, value: Any) -> Any:
        REQUEST.set(value)
        return REQUEST.get()

    @zc.call
    async def bind_later(self, value: str) -> str:
        before = REQUEST.get()
        REQUEST.set(value)
        return before


def test_plain_handler_sets_a_variable_then_nobody_else_sees_it() -> None:
    async def main() -> list[str]:
        one, other = await Server.start(), await Server.start()
        await one.bind("first")
        return [await one.seen(), await other.seen(), await one.bind("second"), await one.seen(), REQUEST.get()]

    assert run(main) == ["-", "-", "second", "-", "-"]


def test_async_handler_sets_a_variable_then_the_next_call_does_not_see_it() -> None:
    async def main() -> list[str]:
        server = await Server.start()
        return [await server.bind_later("first"), await server.bind_later("second"), await server.seen()]

    assert run(main) == ["-", "-", "-"]


class Incomparable:
    """A value such as an array of numpy, which has no single answer to ==."""

    def __eq__(self, other: object) -> bool:
        raise ValueError("ambiguous")

    __hash__ = object.__hash__


def test_incomparable_value_set_by_a_handler_stays_private() -> None:
    outside, inside = Incomparable(), Incomparable()

    async def main() -> None:
        server = await Server.start()
        assert await server.bind(inside) is inside
        assert await server.seen() is outside

    def run_with_value() -> None:
        REQUEST.set(outside)
        run(main)

    contextvars.copy_context().run(run_with_value)
