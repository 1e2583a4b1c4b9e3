"""``ls``: list the nodes of this host, or a node and its peers.

$ python -m zmqcluster ls
NODE             PID    STATE  PEERS  WORKERS  AGE     MEMORY   ENDPOINTS
a@127.0.0.1      10212  up     2      317      3m 20s  31.0 MB  ipc:///run/... tcp://127.0.0.1:23110

$ python -m zmqcluster ls orders@10.0.0.7
NODE             STATE  TYPE     VERSION  PEERS  WORKERS
"""

import argparse
import json
import time
from collections.abc import Sequence
from dataclasses import asdict

from zmqcluster.network.protocol.session.handshake import OTHER_CLUSTER
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.runtime.current_node import node
from zmqcluster.tools.commands.chosen_cluster import security_to_watch
from zmqcluster.tools.commands.command import (
    EVERY_S,
    Command,
    Options,
    add_security,
    non_negative,
    print_remark,
    print_text,
    security_of,
)
from zmqcluster.tools.monitoring.hidden_node import full_name_of, run_hidden_node, unconnected_counts
from zmqcluster.tools.monitoring.node_lists import (
    HostRow,
    MemberRow,
    list_members,
    list_nodes,
    members_table,
    nodes_table,
    overviews,
)


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("node", nargs="?", help="list this node and its peers, not this host")
    about = f"refresh the list at this interval; default: {EVERY_S:g}"
    options.add_argument("--watch", nargs="?", type=non_negative, const=EVERY_S, metavar="SECONDS", help=about)
    options.add_argument("--json", action="store_true", help="print JSON")
    add_security(options)


def _perform(options: Options) -> None:
    show = _show_host if options.node is None else _show_cluster
    show(options)
    while options.watch is not None:
        time.sleep(options.watch)
        show(options)


def _show_cluster(options: Options) -> None:
    target = full_name_of(options.node)
    members = run_hidden_node(list_members, target, peer=target, purpose="ls", **security_to_watch(options, target))
    _show(options, members, members_table(members))


def _show_host(options: Options) -> None:
    run_dirs = RunDirectories(options.run_dir)
    nodes = list_nodes(run_dirs)
    security = security_of(options)
    has_cookie = security["cookie"] is not None
    by_cluster: dict[str | None, set[str]] = {}
    for row in nodes:
        if row.state == "up" and row.has_cookie == has_cookie:
            by_cluster.setdefault(row.cluster or security.get("cluster"), set()).add(row.node)
    for cluster, names in by_cluster.items():
        settings = security if cluster is None else {**security, "cluster": cluster}
        nodes = run_hidden_node(_with_answers, nodes, names, purpose="ls", **settings)
    _show(options, nodes, nodes_table(nodes))
    if not nodes:
        print_remark(f"no node of this user has an entry in {run_dirs}; zc.run and zc.Local() make one")
    elif not has_cookie and any(row.has_cookie for row in nodes):
        print_remark("to see peers and workers: --cookie-file, or ZMQCLUSTER_COOKIE")


async def _with_answers(rows: list[HostRow], names: set[str]) -> list[HostRow]:
    answers = await overviews(sorted(names))
    counts = unconnected_counts(answers)
    names = {each for each in names if OTHER_CLUSTER not in (node().last_problem(each) or "")}  # that is an answer
    return [
        row.with_answer(answers.get(row.node), counts.get(row.node, 0)) if row.node in names else row for row in rows
    ]


def _show(options: Options, rows: Sequence[HostRow | MemberRow], table: Sequence[str]) -> None:
    lines = json.dumps([asdict(row) for row in rows], indent=2).split("\n") if options.json else table
    print_text(*lines, is_repeated=options.watch is not None)


LS = Command(
    "list the nodes of this host and user, or a node and its peers",
    _configure,
    _perform,
    is_endless=lambda options: options.watch is not None,
)
