"""``doctor``: find out why two nodes do not connect.

    $ python -m zmqcluster doctor orders@10.0.0.7:7101
    orders@10.0.0.7:7101 is at 10.0.0.7, port 7101
    nobody listens at tcp://10.0.0.7:7101
    cause: port. start the node, or give its port in the name                                       (exit code 11)

With one node as argument, a hidden node tries to connect to it from here; with two, the first one tries.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from zmqcluster.commands.command import Command, Options, add_security, print_text, security_of
from zmqcluster.errors import ConfigError, ConnectionFailed, NoProcessError
from zmqcluster.ids import NodeName
from zmqcluster.monitoring import inspect
from zmqcluster.monitoring.connection_diagnosis import CAUSES, Diagnosis
from zmqcluster.monitoring.hidden_node import PATIENT_TIMING, connect_to, full_name_of, run_hidden_node
from zmqcluster.runtime.node_identity import is_client_name

__all__ = ["DOCTOR", "EXIT_CODES"]

EXIT_CODES: Mapping[str, int] = {cause: code for code, cause in enumerate(CAUSES, 10)}
SETUP_MS = 12_000  # longer than the set-up time of a peer, so that over ipc it can report that it cannot dial back
ANSWER_S_MAX = 30.0


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", help="node that cannot be reached")
    options.add_argument("other", nargs="?", help="node that the first one cannot reach")
    add_security(options)


def _perform(options: Options) -> int:
    timing = replace(PATIENT_TIMING, setup_ms=SETUP_MS)
    settings = {**security_of(options), "purpose": "doctor", "timing": timing}
    target = options.node
    try:
        first = full_name_of(target)
        target = options.other or target
        second = full_name_of(target)
    except ConfigError as error:
        return _report(Diagnosis(target, (str(error),), "name"))
    if options.other is not None and first == second:
        raise ConfigError(f"both nodes are {first}: name the one that it cannot reach")
    if options.other is None:
        return _report(run_hidden_node(inspect.diagnose_here, first, peer=first, **settings))
    return _report(run_hidden_node(_diagnose_two, first, second, peer=first, **settings))


async def _diagnose_two(first: NodeName, other: NodeName) -> Diagnosis:
    """Return the diagnosis of ``first`` if it can be reached from here, else the reason why it cannot."""
    if is_client_name(first):
        with suppress(ConnectionFailed):  # the diagnosis reports that
            await connect_to(other)
            await connect_to(first, known_to=other)
    diagnosis = await inspect.diagnose_here(first)
    if diagnosis.cause is not None:
        return diagnosis
    await connect_to(first)
    try:
        found = await inspect.diagnose_at(first, other, timeout_s=ANSWER_S_MAX)
    except NoProcessError:
        raise NoProcessError(f"{first}: it runs no inspector, start it with zc.run") from None
    return replace(found, findings=(*diagnosis.findings, f"seen from {first}:", *found.findings))


def _report(diagnosis: Diagnosis) -> int:
    for finding in diagnosis.findings:
        print_text(finding)
    if diagnosis.cause is None:
        print_text("nothing is wrong")
        return 0
    print_text(f"cause: {diagnosis.cause}. {CAUSES[diagnosis.cause]}")
    return EXIT_CODES[diagnosis.cause]


DOCTOR = Command("find out why two nodes do not connect", _configure, _perform)
