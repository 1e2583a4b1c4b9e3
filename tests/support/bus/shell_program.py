"""A program on the Bus "market". It prints the messages of ``in.>``, and its service ``emit`` publishes an object."""

from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus

import numpy as np

import zmqcluster as zc


@dataclass
class Frame:
    pixels: np.ndarray
    token: bytes

    def __repr__(self) -> str:
        return f"Frame({self.pixels.sum()}, {self.token!r})"


def price(item: str, each: Decimal, count: int) -> dict[str, Decimal]:
    return {item: each * count}


if __name__ == "__main__":
    with zc.Bus("market", name="shop") as bus, bus.subscribe("in.>") as messages:
        bus.serve("price", price)
        bus.serve("stock", lambda item: {"bolt": 500}[item], raises=KeyError)
        bus.serve("emit", lambda: bus.publish("in.frame", Frame(np.ones(200_000), b"\xff")))
        bus.serve("status", lambda: HTTPStatus.OK)
        bus.serve("emit_status", lambda: bus.publish("in.status", HTTPStatus.OK))
        print("ready", flush=True)
        for message in messages:
            print(message.topic, repr(message.value), flush=True)
