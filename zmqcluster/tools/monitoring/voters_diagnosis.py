"""Diagnosis of the strong registries of this node: why they may refuse names, or grant one twice.

It reads what the node knows already, and sends no message.
"""

import re
from collections.abc import Iterator
from typing import Any

from zmqcluster.cluster.replica_keys import STRONG_REGISTRIES
from zmqcluster.core import current_scheduler

# The random suffixes of the ReplicaSet and the pod. Source: its SafeEncodeString, without vowels.
DRAWN = "[bcdfghjklmnpqrstvwxz2456789]"
DEPLOYMENT_POD = re.compile(rf"-{DRAWN}{{8,10}}-{DRAWN}{{5}}(?=[.@:]|$)")


def voter_problems() -> list[str]:
    """Return what is wrong with the voters of each strong registry of this node."""
    found = STRONG_REGISTRIES.items(current_scheduler().node_local)
    return [f"strong registry {scope!r}: {problem}" for scope, held in found for problem in _problems(scope, held)]


def _problems(scope: str, held: Any) -> Iterator[str]:
    from zmqcluster.cluster.strong_registry import StrongRegistry  # slow to import, unless the program uses it

    state, node = StrongRegistry(scope).state(), held.strong.node
    for voter in state.voters:
        if DEPLOYMENT_POD.search(voter):
            yield f"the voter {voter} is a pod of a Deployment, whose next pod has another name: use a StatefulSet"
    for peer, voters in held.strong.other_voters.items():
        differing = len(set(voters) ^ set(held.strong.voters))
        is_complete = voters and held.strong.voters
        rule = f"{differing} differ, and only one may while you change them" if is_complete else "every node needs them"
        yield f"the voters of {node} are {_listed(held.strong.voters)}, those of {peer} are {_listed(voters)}: {rule}"
    if not state.has_majority and held.strong.leases.outside_voter is not None:
        yield f"etcd does not answer {node}: {held.strong.leases.outside_voter.problem}"
    elif not state.has_majority:
        silent = [voter for voter in state.voters if voter not in state.heard]
        yield f"only {len(state.heard)} of {len(state.voters)} voters answer {node}, not {_listed(silent)}"


def _listed(voters: tuple[str, ...] | list[str]) -> str:
    return ", ".join(voters) or "not given"
