"""The two ends of a measurement between two hosts. The end that listens directs the other one through a Bus.

That Bus takes the given port, and each measured sender the next one, so that no measured message is relayed.
"""

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from zmqcluster.bus.blocking import Bus
from zmqcluster.errors import ClusterError, ConfigError, NoMember, UsageError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.static import Static
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.system.busy_host import busy_host_warning
from zmqcluster.tools.bench.measurement import Ask, new_run_directory, running
from zmqcluster.tools.bench.program import SCOPE, SILENCE_S_MAX, BenchReport, BenchRole, own_settings
from zmqcluster.tools.bench.scratch_store import in_schema, sqlite_folder

LISTENER = "bench"
ANSWER_S_MAX = 10.0  # for a request that neither carries a message nor waits for any
CLOCK_READINGS_COUNT = 20


def _listener_at(address: str) -> NodeName:
    name = NodeName.parse(f"{LISTENER}@{address}")
    return name if name.port else NodeName.parse(f"{name}:{DEFAULT_PORT}")


@contextmanager
def receiving_end(address: str, store: str | None) -> Iterator[Callable[[], None]]:
    """Run the receivers that the other end asks for. Yield a function that waits until that end has gone."""
    programs = ExitStack()
    ask: Ask
    scratch_store = None

    def prepare(schema: str | None) -> tuple[str, str | None]:
        nonlocal scratch_store
        if schema is not None:
            if store is None or sqlite_folder(store) is not None:
                raise ConfigError("the workload queue needs the same database at both ends: give --connect a --store")
            scratch_store = in_schema(store, schema)
        return prefix, busy_host_warning()

    def start(role: dict[str, Any]) -> None:
        nonlocal ask
        folder = programs.enter_context(new_run_directory())
        ask = programs.enter_context(running(BenchRole(**role), folder, scratch_store))

    def report(count: int, times_count: int) -> list[list[Any]]:
        return [list(each) for each in ask(count, times_count)]

    def on_program(name: str, is_running: bool) -> None:
        if name == LISTENER and not is_running:
            bus.close()

    prefix = secrets.token_hex(4)  # a second receiving end gets none of the later requests
    with own_settings(), programs, Bus(SCOPE, topologies=[Static([_listener_at(address)])]) as bus:
        bus.watch_programs(on_program)
        bus.serve(f"{prefix}.start", start)
        bus.serve(f"{prefix}.report", report)
        bus.serve(f"{prefix}.clock", lambda: time.monotonic())
        bus.serve(f"{prefix}.stop", lambda: programs.close())
        bus.serve("prepare", prepare, raises=ConfigError)
        yield bus.wait


@contextmanager
def sending_end(address: str) -> Iterator[OtherEnd]:
    """Listen for the receiving end. Raises ConfigError."""
    name = _listener_at(address)
    host, _, port = name.removeprefix(f"{LISTENER}@").rpartition(":")
    with own_settings(), Bus(SCOPE, name=name) as bus:
        yield OtherEnd(bus, f"{host}:{int(port) + 1}")


class OtherEnd:
    """The receiving end, as the sending end uses it."""

    def __init__(self, bus: Bus, sender_address: str) -> None:
        self.sender_address = sender_address
        self._bus = bus
        self._prefix = ""
        self._has_gone = False

    def meet(self, schema: str | None) -> str | None:
        """Wait for the other end, and return its warning of a busy host. ``schema`` is that of a stored queue."""
        self._prefix, warning = self._bus.request("prepare", schema, timeout_s=None)
        return None if warning is None else f"at the other end, {warning}"

    @contextmanager
    def receivers(self, role: BenchRole) -> Iterator[Ask]:
        try:
            self._request("start", vars(role))
            yield self._ask
        finally:
            if not self._has_gone:
                with suppress(ClusterError):  # an end that cannot be reached stops its programs itself
                    self._request("stop")

    def _request(self, name: str, *arguments: object) -> Any:
        timeout_s = 2 * SILENCE_S_MAX if arguments else ANSWER_S_MAX
        try:
            return self._bus.request(f"{self._prefix}.{name}", *arguments, timeout_s=timeout_s)
        except NoMember:
            self._has_gone = True
            raise UsageError("the other end has stopped, or cannot be reached any more") from None

    def _ask(self, count: float, times_count: float) -> list[BenchReport]:
        """Return the reports with the times of this host's clock. As in NTP, the quickest reading gives the offset."""
        self._request("clock")  # which notices sooner that the other end has gone
        reports = [BenchReport(*each) for each in self._request("report", count, times_count)]
        _, offset_s = min(self._read_clock() for _ in range(CLOCK_READINGS_COUNT))
        return [each._replace(times_s=[time_s - offset_s for time_s in each.times_s]) for each in reports]

    def _read_clock(self) -> tuple[float, float]:
        start_s = time.monotonic()
        clock_s = self._request("clock")
        round_trip_s = time.monotonic() - start_s
        return round_trip_s, clock_s - start_s - round_trip_s / 2
