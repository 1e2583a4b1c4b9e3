"""A program with a Bus, for this release and the last one: ``python -m tests.support.upgrade.bus_program NAME``.

Each line of its input names a method of ``Commands`` and its arguments, and is answered with a line of JSON.
"""

from __future__ import annotations

import json
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import zmqcluster as zc

WITHIN_S = 60.0
NAME = sys.argv[1]


@dataclass
class Order:
    number: int
    price: Decimal
    attachment: bytes


def order_of(number: int) -> Order:
    """Every tenth order is long enough for shared memory."""
    attachment_bytes = 300_000 if number % 10 == 0 else 10
    return Order(number, Decimal("19.90") + number, bytes([number]) * attachment_bytes)


def next_order(order: Order) -> tuple[str, Order]:
    if order.number < 0:
        raise LookupError("no such order")
    assert order == order_of(order.number)
    return NAME, order_of(order.number + 1)


class Commands:
    """Each program builds the orders that it expects, because a round trip would hide a changed format."""

    def __init__(self, bus: zc.Bus) -> None:
        self._bus = bus
        self._subscriptions: dict[str, tuple[ExitStack, Any]] = {}
        self._gaps: list[zc.Lagged] = []

    def subscribe(self, topic: str, queue: str | None = None) -> None:
        block = ExitStack()
        messages = block.enter_context(self._bus.subscribe(topic, Order, queue=queue, on_lagged=self._gaps.append))
        self._subscriptions[topic] = block, messages

    def leave(self, topic: str) -> None:
        block, _ = self._subscriptions.pop(topic)
        block.close()

    def publish(self, topic: str, count: str) -> None:
        for number in range(int(count)):
            self._bus.publish(topic, order_of(number))

    def retain(self, topic: str, number: str) -> None:
        self._bus.publish(topic, order_of(int(number)), retain=True)

    def read(self, topic: str, count: str) -> list[int]:
        _, messages = self._subscriptions[topic]
        orders = [messages.get(WITHIN_S).value for _ in range(int(count))]
        assert all(order == order_of(order.number) for order in orders)
        return [order.number for order in orders]

    def gaps(self) -> int:
        return len(self._gaps)

    def serve(self, service: str) -> None:
        self._bus.serve(service, next_order)

    def request(self, service: str, number: str) -> str:
        """Return the name of the server, or its error."""
        order = order_of(int(number)) if int(number) >= 0 else Order(int(number), Decimal(0), b"")
        try:
            server, reply = self._bus.request(service, order, timeout_s=WITHIN_S)
        except zc.RemoteError as error:
            return f"{error.kind}: {error.text}"
        assert reply == order_of(order.number + 1)
        return server


if __name__ == "__main__":
    with zc.Bus("orders", name=NAME) as bus:
        commands = Commands(bus)
        for line in sys.stdin:
            name, *arguments = line.split()
            print(json.dumps(getattr(commands, name)(*arguments)), flush=True)
