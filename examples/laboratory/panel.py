"""The operator's commands: ``python panel.py target 37``, and ``python panel.py scan 30``."""

import argparse
from contextlib import suppress

import zmqcluster as zc


def set_target(bus: zc.Bus, celsius: float) -> None:
    bus.subscribers("panel.target", min_count=1, timeout_s=10)  # a message to nobody would be no error
    bus.publish("panel.target", celsius)


def scan(bus: zc.Bus, count: int) -> None:
    with bus.stream("scan", count) as points:
        for number, (wavelength_nm, absorbance) in enumerate(points, 1):
            print(f"{number}/{count}: {absorbance:.3f} at {wavelength_nm} nm", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("target").add_argument("celsius", type=float)
    commands.add_parser("scan").add_argument("count", type=int)
    arguments = parser.parse_args()
    with suppress(KeyboardInterrupt), zc.Bus("plant", name="panel") as bus:
        if arguments.command == "target":
            set_target(bus, arguments.celsius)
        else:
            scan(bus, arguments.count)


if __name__ == "__main__":
    main()
