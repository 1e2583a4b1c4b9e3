"""The names that rows and modules had up to 0.6.0, which its checkouts and its recorded runs still have.

No present name begins like a former one in ROWS, so ``present_row`` also takes a name that is already the present one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from pathlib import Path

from benchmarks.harness.contender_process import ContenderProcess

# The beginning of a present name, and that of the former one. The first match counts.
ROWS = {
    "bus": "shapes",
    "main_bus": "main_shapes",
    "pubsub.broadcast": "bus.broadcast",
    "pubsub.pattern": "bus.pattern",
    "genserver.one_way": "bus.one_way",
    "genserver.call": "bus.call",
    "genserver.pick": "bus.pick",
    "genserver.array": "bus.array",
    "codec.": "bus.codec_",
}
MODULES = {
    "benchmarks.bus.no_bus": "benchmarks.shapes.shapes_no_bus",
    "benchmarks.bus.bus_": "benchmarks.shapes.shapes_",
    "benchmarks.messages.": "benchmarks.bus.",
}


def present_row(name: str) -> str:
    """Return the present name of a request, a figure or a word of ``--only``."""
    return _renamed(name, ((former, present) for present, former in ROWS.items()))


def former_row(name: str) -> str:
    return _renamed(name, ROWS.items())


def former_module(module: str) -> str:
    return _renamed(module, MODULES.items())


def _renamed(name: str, prefixes: Iterable[tuple[str, str]]) -> str:
    for prefix, replacement in prefixes:
        if name.startswith(prefix):
            return replacement + name.removeprefix(prefix)
    return name


def has_former_names(checkout: Path) -> bool:
    return (checkout / "benchmarks/bus/ours.py").exists()


class FormerContender(ContenderProcess):
    """A contender in a checkout with the former names. ``ask`` takes and returns the present ones."""

    def ask(self, request: str, names: Collection[str]) -> dict[str, float]:
        figures = super().ask(former_row(request), [former_row(name) for name in names])
        return {name: figures[former_row(name)] for name in names}
