"""``spawn``: start a process on a node.

    $ python -m zmqcluster spawn orders@10.0.0.7 shop.jobs:archive 2024-06
    <orders@10.0.0.7 17.0>

The node must export the function, with ``@zc.remote`` or ``spawn_allow``. The process outlives the command; with
``--wait`` the command prints its exit reason.
"""

import argparse

from zmqcluster.core import Down
from zmqcluster.exits import is_expected
from zmqcluster.ids import NodeName
from zmqcluster.runtime.process import receive
from zmqcluster.runtime.remote.remote_spawn import spawn_monitor_on, spawn_on
from zmqcluster.tools.commands.arguments import arguments_for
from zmqcluster.tools.commands.command import (
    DONE,
    FAILED,
    Command,
    Options,
    add_security,
    print_text,
    security_of,
    utf_8_text,
)
from zmqcluster.tools.monitoring.hidden_node import TIMEOUT_S, connect_to, full_name_of, run_hidden_node


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", help="full node name, or the part before its @ for a node of this host")
    options.add_argument("function", type=utf_8_text, metavar="MODULE:FUNCTION", help="exported function of that node")
    options.add_argument("arguments", nargs="*", type=utf_8_text, metavar="ARGUMENT", help="argument of the function")
    options.add_argument("--name", type=utf_8_text, help="register the process under this name")
    options.add_argument("--wait", action="store_true", help="wait until the process ends; exit code 1 if it failed")
    add_security(options)


def _perform(options: Options) -> int:
    target = full_name_of(options.node)
    return run_hidden_node(_spawn, target, options, peer=target, purpose="spawn", **security_of(options))


async def _spawn(target: NodeName, options: Options) -> int:
    await connect_to(target)
    values, _ = await arguments_for(str(target), None, options.function, (tuple(options.arguments), {}), TIMEOUT_S)
    if not options.wait:
        print_text(repr(await spawn_on(target, options.function, *values, name=options.name)))
        return DONE
    pid, ref = await spawn_monitor_on(target, options.function, *values, name=options.name)
    print_text(repr(pid))
    down: Down = await receive(lambda message: isinstance(message, Down) and message.ref == ref)
    print_text(repr(down.reason))
    return DONE if is_expected(down.reason) else FAILED


SPAWN = Command("start a process on a node", _configure, _perform)
