"""The program on the bus: it serves prices, and publishes a reading twice a second."""

import time

import zmqcluster as zc


def price(item: str, count: int) -> int:
    return {"bolt": 12}[item] * count


with zc.Bus("factory", name="plant") as bus:
    bus.serve("price", price)
    while True:
        bus.publish("sensor.oslo", {"celsius": 4.5})
        time.sleep(0.5)
