"""``gateway``: connect plain ZeroMQ sockets with a Bus. See gateway.

$ python -m zmqcluster gateway factory --out tcp://127.0.0.1:5556 'sensor.>'
"""

import argparse
import asyncio
from contextlib import ExitStack
from pathlib import Path

from zmqcluster.bus.asynchronous import AsyncBus
from zmqcluster.bus.checks import checked_filter, checked_seconds
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.static import Static
from zmqcluster.runtime.broadcasts.protocol.patterns import check_pattern
from zmqcluster.support.constants import REPLAY_S, REQUEST_TIMEOUT_S
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.commands.command import (
    Command,
    Options,
    add_security,
    non_negative,
    non_negative_int,
    print_remark,
    security_of,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.gateway.bridges import GatewaySettings
from zmqcluster.tools.gateway.endpoints import CONNECT, Dialer, GatewayListener
from zmqcluster.tools.gateway.frames import FORMATS, FRAMINGS
from zmqcluster.tools.gateway.server import Gateway, GatewayEndpoint
from zmqcluster.tools.gateway.sockets import load_curve
from zmqcluster.tools.monitoring.hidden_node import full_name_of

PAYLOAD_BYTES = 1024 * 1024
PAYLOAD_BYTES_MAX = 32 * 1024 * 1024
ENDPOINT_OPTIONS = {
    "out": "send the matching topics to SUB sockets",
    "in": "let PUSH sockets publish to the matching topics",
    "in-pub": "the same for PUB sockets, which lose their first messages",
    "requests": "let REQ and DEALER sockets call the matching services",
}
REPLAY_HELP = "after a cut, SUB sockets get the missed messages that are at most this old; default: 10"
FRAMES_HELP = "a name and a payload as two frames, as one frame with a space, or the payload alone; default: two"
EPILOG = "An ENDPOINT such as tcp://127.0.0.1:5556 is bound. If the peer binds, write connect:tcp://127.0.0.1:5556."


def _configure(options: argparse.ArgumentParser) -> None:
    options.epilog = EPILOG
    add = options.add_argument
    add("scope", type=utf_8_text, help="the scope of the Bus")
    for name, about in ENDPOINT_OPTIONS.items():
        add(f"--{name}", dest=name, nargs=2, action="append", default=[], metavar=("ENDPOINT", "PATTERN"), help=about)
    add("--format", choices=list(FORMATS), default="json", help="format of payloads; default: json")
    add("--frames", choices=list(FRAMINGS), default="two", help=FRAMES_HELP)
    add("--sequence", action="store_true", help="give SUB sockets a third frame: the message's number in its topic")
    add("--max-bytes", type=non_negative_int, default=PAYLOAD_BYTES, metavar="N", help="of a payload; default: 1 MiB")
    add("--timeout", type=non_negative, default=REQUEST_TIMEOUT_S, metavar="SECONDS", help="of a request; default: 5")
    add("--replay", type=non_negative, default=REPLAY_S, metavar="SECONDS", help=REPLAY_HELP)
    add("--curve-key", type=Path, metavar="FILE", help="the gateway's secret certificate")
    add("--curve-clients", type=Path, metavar="FOLDER", help="the public certificates of the admitted peers")
    add("--name", default="gateway", help="what tools and logs show; default: gateway")
    add("--node", help="a node of the cluster; default: from the settings, or those of this host")
    add_security(options)


def _perform(options: Options) -> None:
    settings = _settings_of(options)
    bus = _bus_of(options)
    with ExitStack() as stack:
        endpoints = []
        for option in ENDPOINT_OPTIONS:
            for address, pattern in getattr(options, option):
                _check_pattern(pattern, option, options.frames)
                endpoints.append(
                    GatewayEndpoint(option, _source_of(address, settings.curve is not None, stack), pattern)
                )
        if not endpoints:
            raise ConfigError("name an endpoint with --out, --in or --requests, as in --out tcp://127.0.0.1:5556 '>'")
        asyncio.run(Gateway(bus, endpoints, settings, _report).run())
    for each in endpoints:
        counts = {"passed": each.counts.passed, **each.counts.problems}
        print(to_json({"option": each.option, "endpoint": each.address, "counts": counts}))


def _check_pattern(pattern: str, option: str, frames: str) -> None:
    has_wildcard = checked_filter(check_pattern(pattern)).is_pattern
    if frames == "bare" and option != "out" and has_wildcard:
        raise ConfigError(
            f"with --frames bare a message has no name, so --{option} takes one topic or service, "
            f"not the pattern {pattern!r}"
        )
    if frames == "spaced" and " " in pattern:
        raise ConfigError(f"with --frames spaced a name ends at the first space, so none can match {pattern!r}")


def _source_of(endpoint: str, has_curve: bool, stack: ExitStack) -> GatewayListener | Dialer:
    if endpoint.startswith(CONNECT):
        return Dialer(endpoint, has_curve)
    return GatewayListener(endpoint, has_curve, stack)


def _settings_of(options: Options) -> GatewaySettings:
    if not 1 <= options.max_bytes <= PAYLOAD_BYTES_MAX:
        raise ConfigError(f"--max-bytes must be between 1 and {PAYLOAD_BYTES_MAX}")
    if options.timeout == 0:
        raise ConfigError("--timeout must be more than 0")
    if options.sequence and options.frames != "two":
        raise ConfigError(f"--sequence adds a frame, but with --frames {options.frames} a message has only one")
    if (options.curve_key is None) != (options.curve_clients is None):
        raise ConfigError("CURVE needs both --curve-key and --curve-clients")
    curve = None
    if options.curve_key is not None:
        curve = load_curve(options.curve_key, options.curve_clients)
    payload_format = FORMATS[options.format](options.max_bytes)
    replay_s = checked_seconds(options.replay, "--replay")
    return GatewaySettings(payload_format, FRAMINGS[options.frames], curve, options.sequence, options.timeout, replay_s)


def _bus_of(options: Options) -> AsyncBus:
    node = {name: value for name, value in security_of(options).items() if value is not None}
    if options.node is not None:
        node["topologies"] = [Static([str(full_name_of(options.node))])]
    bus = AsyncBus(options.scope, name=options.name, **node)
    if options.format == "json":
        bus._lifetime.use_for_json()
    return bus


def _report(line: str) -> None:
    print_remark(printable(line))


GATEWAY = Command("connect plain ZeroMQ sockets with a Bus", _configure, _perform)
