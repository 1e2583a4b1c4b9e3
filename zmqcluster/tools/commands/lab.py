"""``lab``: inject faults into a simulated cluster in the browser, with three demo programs or your own.

    $ python -m zmqcluster lab
    http://127.0.0.1:8571/?token=…
    $ python -m zmqcluster lab shop.app:main --nodes 3

Each run imports the program again, so the next run shows your changes.
"""

import argparse
import asyncio

from zmqcluster.errors import ConfigError
from zmqcluster.program.load import check_module, search_current_folder
from zmqcluster.runtime.extras import needs_extra
from zmqcluster.tools.commands.command import Command, Options, print_text
from zmqcluster.tools.lab.script import NODES_MAX, PROGRAMS, SHARDED, Program

NODES = 5


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("program", nargs="?", metavar="MODULE:NAME", help="what each node runs, as for `node --app`")
    options.add_argument("--nodes", type=int, metavar="N", help=f"number of nodes, 2 to {NODES_MAX}; default: {NODES}")
    options.add_argument("--shards", action="store_true", help="run a demo of durable workers in shards")
    options.add_argument("--port", type=int, help="default: 8571, or a free port if that is in use")


def _perform(options: Options) -> None:
    programs, nodes = dict(PROGRAMS), NODES if options.nodes is None else options.nodes
    if options.program is None and options.nodes is not None:
        raise ConfigError("--nodes is for your own program: lab module:main --nodes 3")
    if options.shards:
        if options.program is not None:
            raise ConfigError("--shards is for the demo. In your own program, write zc.Workers(Order, shards=24)")
        programs = {"own": Program(SHARDED, SHARDED, "shards")}
    if not 2 <= nodes <= NODES_MAX:
        raise ConfigError(f"the lab has 2 to {NODES_MAX} nodes, not {nodes}")
    if options.program is not None:
        search_current_folder()
        check_module(options.program)
        programs = {"own": Program(options.program, options.program, "your program")}
    with needs_extra("dashboard"):
        from zmqcluster.tools.lab.app import lab_app
        from zmqcluster.tools.web import server
    app = lab_app(programs, nodes)
    server.serve(app, lambda main: asyncio.run(main()), port=options.port, on_start=print_text)


LAB = Command("inject faults into a simulated cluster in the browser", _configure, _perform, is_endless=lambda _: True)
