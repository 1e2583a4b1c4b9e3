"""``request``: call a service of a Bus, and print its result as JSON.

    $ python -m zmqcluster request market price gold 2
    "5300.00"

The server converts the arguments by the annotations of its function, as it does for any program.
"""

import argparse

from zmqcluster.bus.checks import checked_service_name
from zmqcluster.core import split_enum_values
from zmqcluster.errors import ConfigError, NoMember, RemoteError, UsageError
from zmqcluster.native.codec import encode
from zmqcluster.tools.commands.arguments import typed_value
from zmqcluster.tools.commands.command import Command, Options, non_negative, to_json, utf_8_text
from zmqcluster.tools.commands.command_bus import CommandBus, add_bus_options
from zmqcluster.tools.commands.tap_lines import UNREADABLE, readable_message
from zmqcluster.tools.monitoring.readable_state import shown


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("scope", type=utf_8_text, help="the scope of the Bus")
    options.add_argument("name", type=utf_8_text, help="the name of the service")
    options.add_argument(
        "words", nargs="*", type=utf_8_text, metavar="ARGUMENT", help="JSON, a literal of Python, or else text"
    )
    options.add_argument(
        "--timeout", type=non_negative, default=5.0, metavar="SECONDS", help="for a server to appear and to answer"
    )
    add_bus_options(options)


def _perform(options: Options) -> None:
    name = checked_service_name(options.name)
    if options.timeout == 0:
        raise ConfigError("--timeout takes a number of seconds greater than 0")
    arguments = tuple(encode(typed_value(word, is_text=options.text)) for word in options.words)
    with CommandBus(options) as bus:
        try:
            result = bus.request_encoded(name, arguments, options.timeout)
        except NoMember:
            bus.check_scope()
            raise
        except RemoteError as error:
            if error.kind.endswith("DecodeError") and "must be str" in error.text:
                raise UsageError(f"""{error}. Write a text that looks like a number as '"42"'""") from None
            fields = (getattr(error, name) for name in RemoteError.FIELDS)
            raise RemoteError(*fields) from None  # the copy of a refusal would show only its own text
        print(_json_of(result), flush=True)


def _json_of(result: bytes) -> str:
    try:
        _, value = split_enum_values(result)
        return to_json(shown(readable_message(value)))
    except UNREADABLE as error:
        raise UsageError(f"the request has run, but its result cannot be shown: {error}") from None


REQUEST = Command("call a service of a Bus", _configure, _perform)
