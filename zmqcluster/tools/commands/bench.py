"""``bench``: measures the Bus on this host or between two hosts, beside plain pyzmq.

$ python -m zmqcluster bench publish --size 4096 --subscribers 4
$ python -m zmqcluster bench --listen 10.0.0.5          and on another host: bench --connect 10.0.0.5
"""

import argparse
import json
import secrets
import signal
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from zmqcluster.errors import ConfigError, EncodeError
from zmqcluster.support.constants import VERSION
from zmqcluster.tools.commands.chosen_store import store_of_settings
from zmqcluster.tools.commands.command import Command, Options, print_remark, print_text, to_json
lazy from zmqcluster.native.codec import encode
lazy from zmqcluster.program.settings import find_settings
lazy from zmqcluster.support.system.busy_host import busy_host_warning
lazy from zmqcluster.tools.bench import ends, measurement, with_pyzmq
lazy from zmqcluster.tools.bench.program import BenchRole
lazy from zmqcluster.tools.bench.scratch_store import scratch_store, sqlite_folder

WORKLOADS = ("publish", "request", "stream", "queue")
ORDER = {"op": "credit", "id": 123456, "amount": 12.5, "currency": "USD"}
SIZE_BYTES_MAX = 32 << 20  # also of the requests of all callers together
WORKLOAD_OF_OPTION = {"subscribers": "publish", "callers": "request", "store": "queue"}


def _between(least: int, most: int) -> Callable[[str], int]:
    def whole_number(text: str) -> int:
        if not (text.isdecimal() and least <= int(text) <= most):
            raise argparse.ArgumentTypeError(f"it takes a whole number from {least} to {most}, not {text!r}")
        return int(text)

    return whole_number


def _configure(options: argparse.ArgumentParser) -> None:
    add = options.add_argument
    add("workloads", nargs="*", choices=WORKLOADS, help="default: all but queue")
    message = options.add_mutually_exclusive_group().add_argument
    message("--size", type=_between(0, SIZE_BYTES_MAX), metavar="BYTES", help="send so many bytes, not a small dict")
    message("--value", type=Path, metavar="FILE", help="send the value of this JSON file")
    add("--subscribers", type=_between(1, 100), metavar="COUNT", help="subscribing processes of publish; default: 1")
    add("--callers", type=_between(1, 1000), metavar="COUNT", help="concurrent callers of request; default: 1")
    add("--store", help="measure queue in a temporary store beside this one; default: from the settings, or here")
    add("--json", action="store_true", help="print the figures as one JSON object")
    end = options.add_mutually_exclusive_group().add_argument
    end("--listen", metavar="HOST[:PORT]", help="send from this address of this host, to the host that runs --connect")
    end("--connect", metavar="HOST[:PORT]", help="receive from the host that runs --listen with this address")


def _read_value(path: Path) -> Any:
    def refuse(name: str) -> NoReturn:
        raise ValueError(f"{name} is not a number of JSON")

    try:
        return json.loads(path.read_bytes(), parse_constant=refuse)
    except OSError as error:
        raise ConfigError(f"--value {path}: {error.strerror}") from None
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"--value {path} is not one JSON value, in UTF-8 or UTF-16: {error}") from None


def _roles(options: Options) -> list[BenchRole]:
    """Return the receivers' role in each workload. Raises ConfigError."""
    workloads = dict.fromkeys(options.workloads or WORKLOADS[:-1])
    for name, workload in WORKLOAD_OF_OPTION.items():
        if getattr(options, name) is not None and workload not in workloads:
            raise ConfigError(f"--{name} applies only to one workload: write `bench {workload} --{name} ...`")
    value = ORDER if options.value is None else _read_value(options.value)
    try:
        with_pyzmq.codec(is_bytes=False)[0](value)
        size_bytes = len(encode(value)) if options.size is None else options.size
    except (EncodeError, OverflowError, ValueError) as error:
        raise ConfigError(f"--value {options.value} cannot be sent by both the Bus and msgpack: {error}") from None
    if size_bytes * (options.callers or 1) > SIZE_BYTES_MAX:
        raise ConfigError(f"the messages that are sent at once have more than {SIZE_BYTES_MAX >> 20} MiB")
    counts = {"publish": (options.subscribers or 1, 1), "request": (1, options.callers or 1)}
    is_bytes = options.size is not None
    return [BenchRole(each, value, is_bytes, size_bytes, *counts.get(each, (1, 1))) for each in workloads]


def _perform(options: Options) -> None:
    for number in (signal.SIGTERM, signal.SIGHUP):  # as Ctrl-C, so that the programs and the store are removed
        if signal.getsignal(number) == signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)
    if options.connect is None:
        _send(options)
    else:
        _receive(options)


def _receive(options: Options) -> None:
    load = {options.size, options.value, options.subscribers, options.callers}
    if options.workloads or options.json or load != {None}:
        raise ConfigError("--connect takes only --store: give the other arguments to the end with --listen")
    with ends.receiving_end(options.connect, options.store or store_of_settings()) as wait:
        print_remark(f"receiving from `bench --listen {options.connect}` when that runs; it prints the figures")
        wait()


def _send(options: Options) -> None:
    roles = _roles(options)
    encryption = find_settings().get("encryption")  # and a malformed setting raises before a program starts
    with ExitStack() as stack:
        store = schema = start_receivers = far_warning = None
        if any(role.workload == "queue" for role in roles):
            schema = f"zmqcluster_bench_{secrets.token_hex(6)}"
            store = stack.enter_context(scratch_store(_users_store(options), schema))
        if options.listen is not None:
            other_end = stack.enter_context(ends.sending_end(options.listen))
            print_remark(f"waiting for `python -m zmqcluster bench --connect {options.listen}` on the other host")
            far_warning, start_receivers = other_end.meet(schema), other_end.receivers
            key = None if encryption and encryption.value == "none" else with_pyzmq.new_secret_key()
            roles = [replace(role, address=other_end.sender_address, secret_key=key) for role in roles]
        warnings = [each for each in (busy_host_warning(), far_warning) if each]
        for warning in warnings:
            print_remark(f"zmqcluster: {warning}")
        results = [_compare(role, store, start_receivers, is_printed=not options.json) for role in roles]
    if options.json:
        print(to_json({"version": VERSION, "warnings": warnings, "results": results}))


def _users_store(options: Options) -> str:
    store: str = options.store or store_of_settings() or "bench.db"  # only its folder is used
    if options.listen is not None and sqlite_folder(store) is not None:
        raise ConfigError("two hosts cannot share a SQLite file: give both ends --store postgresql://...")
    return store


def _compare(
    role: BenchRole, store: str | None, start_receivers: measurement.StartReceivers | None, *, is_printed: bool
) -> dict[str, object]:
    """Measure one workload with each library that can run it."""
    figures = {}
    for library in ("zmqcluster",) if role.workload == "queue" else ("zmqcluster", "pyzmq"):
        print_remark(f"measuring {role.workload} with {library} ...")
        figures[library] = measurement.measure(replace(role, library=library), store, start_receivers)
    if is_printed:
        print_text(*_table(role, figures), "")
    load = {name: getattr(role, name) for name in ("workload", "size_bytes", "subscribers_count", "callers_count")}
    return {**load, "items_count": role.items_count(), **{name: each._asdict() for name, each in figures.items()}}


def _table(role: BenchRole, figures: dict[str, measurement.BenchFigures]) -> list[str]:
    load, timed = {
        "publish": (f"to {role.subscribers_count} subscriber{'s' * (role.subscribers_count > 1)}", "a single message"),
        "request": (f"each way, {role.callers_count} at a time", "a request"),
        "stream": (f"in streams of {role.items_count():,} items", "a whole stream"),
        "queue": ("from one producer to one consumer", "a single message"),
    }[role.workload]
    counted = "request" if role.workload == "request" else "message"
    rows = {
        "messages_per_s": f"{counted}s per second",
        "p50_us": f"median latency of {timed}, us",
        "p99_us": f"p99 latency of {timed}, us",
        "cpu_us": f"CPU time per {counted}, us",
    }
    lines = [f"{role.workload}: {role.size_bytes:,} bytes {load}", " " * 42 + "".join(map("{:>12}".format, figures))]
    for name, title in rows.items():
        values = [getattr(each, name) for each in figures.values()]
        lines.append(f"  {title:40}" + "".join(f"{value:12,.{0 if value >= 100 else 1}f}" for value in values))
    return lines


BENCH = Command("measure the speed of the Bus, beside plain pyzmq", _configure, _perform, has_own_cluster=True)
