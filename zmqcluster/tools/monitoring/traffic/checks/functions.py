"""Served functions and the handlers of ``bus.on`` that are missing, hang, fail or time out."""

from collections.abc import Iterator

from zmqcluster.tools.monitoring.text_table import duration, short_duration
from zmqcluster.tools.monitoring.traffic.checks.finding import (
    FINDINGS_MAX,
    RECENT_S,
    Finding,
    Kind,
    caveat,
    names_of,
    topics_of,
)
from zmqcluster.tools.monitoring.traffic.checks.similarity import COMPARED_MAX, SIMILAR, similarity
from zmqcluster.tools.monitoring.traffic.details import Hang
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.rows import Summary

TIMEOUTS_MIN = 3  # a single timeout may be an accident
TIMEOUTS_RECENT_S = 60.0


def unserved(summary: Summary) -> Iterator[Finding]:
    served = [each for each in summary.services if each.servers][:COMPARED_MAX]
    unserved = [each for each in summary.services if not each.servers]
    for service in sorted(unserved, key=lambda each: each.idle_s or 0.0)[:FINDINGS_MAX]:
        text = (
            f"nobody serves {service.name!r} in {service.scope!r}{caveat(summary, service.scope)}; "
            f"requested by {names_of(summary, service.callers)}"
        )
        scores = [similarity(service.name, each.name) for each in served]
        if max(scores, default=0.0) >= SIMILAR:
            similar = served[scores.index(max(scores))]
            text += f". The most similar service is {similar.name!r} in {similar.scope!r}"
        is_recent = (service.idle_s or 0.0) < RECENT_S
        nodes = tuple(service.callers)
        yield Finding("no_server", text, is_problem=is_recent, scope=service.scope, name=service.name, nodes=nodes)


def failing_services(summary: Summary) -> Iterator[Finding]:
    for service in summary.services:
        if service.newly_failed:
            text = (
                f"requests to {service.name!r} in {service.scope!r} raise, or have arguments of the wrong type "
                f"({service.failed:,} so far): see the log of {names_of(summary, service.servers)}"
            )
            nodes = tuple(service.servers)
            yield Finding(
                "failing_service", text, is_problem=False, scope=service.scope, name=service.name, nodes=nodes
            )


def failing_handlers(summary: Summary) -> Iterator[Finding]:
    for each in summary.subscriptions:
        if each.newly_failed:
            text = (
                f"the handler of {topics_of([each])} in {each.scope!r} raises ({each.failed:,} times so far): "
                f"see the log of {summary.programs[each.node]}"
            )
            nodes = (each.node,)
            yield Finding("failing_handler", text, is_problem=False, scope=each.scope, name=each.now.topic, nodes=nodes)


def hung_functions(summary: Summary) -> Iterator[Finding]:
    for row in summary.hangs:
        hang = row.hang
        is_certain = hang.evidence != LONG
        is_service = hang.subscription is None
        text = (
            f"{summary.programs[row.node]} {'hangs' if is_certain else 'may hang'} in "
            f"{'the service' if is_service else 'the handler of'} {hang.name!r} in {row.scope!r}: "
            f"a call has run for {duration(hang.age_s)}"
        )
        if hang.line is not None:
            text += f", and is at {hang.line}"
        text += f". {_evidence(hang)}"
        if hang.waiting:
            text += f". {'Requests' if is_service else 'Messages'} that wait behind it: {hang.waiting:,}"
        if stalls := summary.stalls.get(row.node):  # still a problem, because such waits may form a cycle
            text += f". Its program is waiting to publish {stalls[0].topic!r}, which may be the cause"
        kind: Kind = "hung_service" if is_service else "hung_handler"
        if not is_certain:
            kind = "long_call"
        yield Finding(kind, text, is_problem=is_certain, scope=row.scope, name=hang.name, nodes=(row.node,))


def _evidence(hang: Hang) -> str:
    if hang.evidence == "abandoned":
        return "Its caller has given up"
    if hang.longest_s is None:
        return "No call has ended yet"
    return f"The longest so far took {short_duration(hang.longest_s)}"


def timeouts(summary: Summary) -> Iterator[Finding]:
    """Of the services that neither hang nor lack a server, which have their own findings."""
    hung = {(each.scope, each.hang.name) for each in summary.hangs if each.hang.evidence == "abandoned"}
    for service in summary.services:
        age_s = service.timeout_age_s
        if age_s is None or age_s >= RECENT_S or not service.servers or (service.scope, service.name) in hung:
            continue
        count = sum(service.timeouts.values())
        text = (
            f"requests of {names_of(summary, service.timeouts)} to {service.name!r} in {service.scope!r} have timed "
            f"out ({count:,} so far), the last {duration(age_s)} ago"
        )
        if service.mean_s is not None:
            text += f". A request takes {short_duration(service.mean_s)} at {names_of(summary, service.servers)}"
        is_problem = count >= TIMEOUTS_MIN and age_s < TIMEOUTS_RECENT_S
        nodes = tuple(dict.fromkeys([*service.servers, *service.timeouts]))
        yield Finding("timeouts", text, is_problem=is_problem, scope=service.scope, name=service.name, nodes=nodes)
