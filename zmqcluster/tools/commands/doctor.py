"""``doctor``: find out why two nodes do not connect, or why messages do not arrive.

    $ python -m zmqcluster doctor orders@10.0.0.7:7101
    orders@10.0.0.7:7101 is at 10.0.0.7, port 7101
    nobody listens at tcp://10.0.0.7:7101
    cause: port. start the node, or give its port in the name                                       (exit code 11)

With one node as argument, a hidden node tries to connect to it from here; with two, the first one tries.
Without any, it checks the programs of this host, and their peers: see tools/dashboard/watch.py.

Rule: with a node as argument, only the connection decides the exit code, because scripts wait for it.
"""

import argparse
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from zmqcluster.errors import ConfigError, ConnectionFailed, NoProcessError
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.tools.commands.chosen_cluster import required_nodes_of_this_host
from zmqcluster.tools.commands.command import Command, Options, add_security, print_text, security_of
from zmqcluster.tools.dashboard.watch import check_up
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.diagnosis import CAUSES, FIREWALL, PORT, Diagnosis
from zmqcluster.tools.monitoring.hidden_node import PATIENT_TIMING, connect_to, full_name_of, run_hidden_node
from zmqcluster.tools.monitoring.traffic.findings import Finding, verdict

EXIT_CODES: Mapping[str, int] = {cause: code for code, cause in enumerate(CAUSES, 10)}
TRAFFIC_EXIT_CODE = 20
SETUP_MS = 12_000  # longer than the set-up time of a peer, so that over ipc it can report that it cannot dial back
ANSWER_S_MAX = 30.0
IN_CONTAINER = (
    "in Docker: name the node by the address of Docker's host, give it listen='0.0.0.0', "
    "and publish both its ports under the same numbers, by default 7100 and 17100"
)


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", nargs="?", help="node to connect to; default: the programs of this host")
    options.add_argument("other", nargs="?", help="node that the first one cannot reach")
    add_security(options)


def _perform(options: Options) -> int:
    if options.node is None:
        return _check_host(options)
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
    return _report(*run_hidden_node(_diagnose, first, second, peer=first, **settings))


def _check_host(options: Options) -> int:
    names = required_nodes_of_this_host("as in doctor hub@10.0.0.5")
    found = run_hidden_node(_check_traffic, names, purpose="doctor", **security_of(options))
    print_text(f"programs on this host: {len(names)}")
    _print_findings(found)
    return TRAFFIC_EXIT_CODE if verdict(found) == "problem" else 0


async def _check_traffic(seeds: Sequence[str]) -> list[Finding]:
    _, found = await check_up(seeds)
    return found


async def _diagnose(first: NodeName, second: NodeName) -> tuple[Diagnosis, list[Finding]]:
    """Check the connection, and then the traffic. The names are equal if only one was given."""
    if first == second:
        diagnosis = await inspect.diagnose_here(first)
    else:
        diagnosis = await _diagnose_two(first, second)
    if diagnosis.cause is not None:
        return diagnosis, []
    return diagnosis, await _check_traffic([first])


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


def _report(diagnosis: Diagnosis, traffic: Sequence[Finding] = ()) -> int:
    for finding in diagnosis.findings:
        print_text(finding)
    if diagnosis.cause is None:
        _print_findings(traffic)
        return 0
    advice = CAUSES[diagnosis.cause]
    if diagnosis.cause in (PORT, FIREWALL) and not is_client_name(diagnosis.target):
        advice += f" ({IN_CONTAINER})"
    print_text(f"cause: {diagnosis.cause}. {advice}")
    return EXIT_CODES[diagnosis.cause]


def _print_findings(found: Sequence[Finding]) -> None:
    notes = [f"note: {each.with_command()}" for each in found if not each.is_problem]
    problems = [f"problem: {each.with_command()}" for each in found if each.is_problem]
    if problems:
        print_text(*notes, *problems)
    elif verdict(found) == "attention":
        print_text(*notes, "check whether the notes above are expected")
    elif notes:
        print_text(*notes, "nothing is wrong, if the notes above are expected")
    else:
        print_text("nothing is wrong")


DOCTOR = Command("find out why nodes do not connect, or messages do not arrive", _configure, _perform)
