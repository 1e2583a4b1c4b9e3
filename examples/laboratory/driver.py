"""The driver of the oven: it publishes the temperature, switches the heater, and scans the sample."""

from collections.abc import Iterator
from contextlib import suppress

from oven import Oven

import zmqcluster as zc


def serve_oven(bus: zc.Bus, oven: Oven) -> None:
    def switch_heater(is_on: bool) -> None:
        oven.is_heating = is_on

    def scan(count: int) -> Iterator[tuple[int, float]]:
        oven.is_lamp_on = True
        try:
            for index in range(count):
                wavelength_nm = 400 + 10 * index
                yield wavelength_nm, oven.read_absorbance(wavelength_nm)
        finally:  # also when the caller leaves its block, or is killed
            oven.is_lamp_on = False
            print("the lamp is off", flush=True)

    bus.serve("switch_heater", switch_heater)
    bus.serve("scan", scan)


def main() -> None:
    oven = Oven()
    with suppress(KeyboardInterrupt), zc.Bus("plant", name="driver") as bus:
        serve_oven(bus, oven)
        while True:
            bus.publish("sensor.oven", oven.read_temperature())


if __name__ == "__main__":
    main()
