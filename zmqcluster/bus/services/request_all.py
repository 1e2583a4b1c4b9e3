"""``bus.request_all``: one ordinary request to each instance of a service.

    meet the peers ──> learn their instances ──> wait for ``min_count`` ──> a request that is pinned to each one

Invariant: each instance that is known then has one reply, and no request goes to another instance. So has each
program of this host that is *late*: its entry lists the service, and it runs, but it has not named its instances.
Only a Bus that connects on need has or reads such a list. The call logs a warning for any other peer that has named
no instance and does not answer.
"""

import asyncio
import logging
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.checks import checked_timeout
from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.message import ServiceReply
from zmqcluster.bus.peer_wait import ANSWER_S_MAX, wait_for_peers
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.services.caller import ServiceCaller
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.bus.services.servers import Services
from zmqcluster.bus.subscriptions.subscribers import NAMES_SHOWN_MAX
from zmqcluster.core import Balancer, PendingRequest, current_scheduler
from zmqcluster.errors import CallTimeout, ConfigError, DecodeError, NoMember, NoProcessError, Overloaded
from zmqcluster.ids import Pid
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import FailureLimit

log = logging.getLogger("zmqcluster.bus")

PREPARATION_SHARE = 0.25  # of the timeout, for each of the first two steps. The rest is left for the instances
TOO_LATE = "{program} has served {name!r}, but is too busy to say whether it still does; the request did not run"
MAY_OMIT = (
    "request_all(%r) may have omitted instances of %s, which has not said in time what it serves. Only min_count "
    "makes the call wait for such instances"
)
OMISSION_LOG: NodeKey[FailureLimit] = NodeKey("bus.omission_log")

Outcome = tuple[str, bytes | Exception]  # with the node of its instance


class RequestToAll:
    """One call. Create it in the caller, which checks and encodes the arguments. Raises ConfigError and EncodeError."""

    def __init__(self, name: str, arguments: tuple[object, ...], min_count: object, timeout_s: float | None) -> None:
        if type(min_count) is not int or min_count < 0:
            raise ConfigError(f"min_count is a number of instances, at least 0, not {min_count!r:.100}")
        self._min_count = min_count
        self._timeout_s = checked_timeout(timeout_s)
        self._request = REQUESTER.new_request(name, arguments, timeout_s)
        self.span = self._request.span

    def call_on(self, attachment: BusAttachment) -> PortalCall[list[Outcome]]:
        return PortalCall(attachment.portal, partial(self._ask_all, attachment.endpoint))

    def replies_of(self, outcomes: list[Outcome]) -> list[ServiceReply]:
        """In the caller, which decodes the results."""
        return sorted((_reply_of(*each) for each in outcomes), key=lambda reply: reply.program)

    # --- on the node's loop

    async def _ask_all(self, endpoint: Endpoint) -> list[Outcome]:
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + self._timeout_s
        name = self._request.name
        caller = endpoint.start_services(Services).caller
        step_s = PREPARATION_SHARE * self._timeout_s
        prepared_s = now_s() + 2 * step_s
        caller.seek(name)
        await caller.track_instances()
        peers = partial(caller.peers_to_ask, name)
        learn_instances = partial(wait_for_peers, endpoint.topics, peers, ask=caller.catch_up_with)
        silent = await learn_instances(
            connect_s=step_s,
            awaits_dials=self._min_count <= 1,
            answer_s=min(step_s, ANSWER_S_MAX),
            keeps_waiting=lambda silent: now_s() < prepared_s and bool(caller.late_providers(name, silent)),
        )
        if len(caller.all_instances(name)) < self._min_count:
            await wait_until(lambda: len(caller.all_instances(name)) >= self._min_count, until_s - now_s())
            silent = await learn_instances(answer_s=min(step_s, ANSWER_S_MAX, (until_s - now_s()) / 2))
        instances = caller.all_instances(name)
        if len(instances) < self._min_count:
            raise NoMember(self._too_few(endpoint.scope, instances))
        late: list[Outcome] = [
            (each, NoMember(TOO_LATE.format(program=program_name(each), name=name)))
            for each in caller.late_providers(name, silent)
        ]
        _warn_of_omissions(name, caller.possible_providers(name, silent))
        limit_s = None if until_s == inf else max(0.0, until_s - now_s())
        requests = {each: PendingRequest(name, self._request.arguments, limit_s, self.span) for each in instances}
        try:
            for instance, request in requests.items():
                request.start(Balancer(current_scheduler(), PinnedCaller(caller, instance, request), name))
            return [(instance.node, await self._outcome_of(request)) for instance, request in requests.items()] + late
        finally:
            for request in requests.values():
                request.cancel()

    async def _outcome_of(self, request: PendingRequest) -> bytes | Exception:
        if (completion := request.completion()) is not None:
            await completion
        try:
            return request.result()
        except Overloaded as error:  # both name the time that was left
            return error.with_details(timeout_s=self._request.timeout_s).with_traceback(None)
        except CallTimeout:
            return CallTimeout(f"the service {request.name!r}", self._request.timeout_s)
        except Exception as error:
            return error.with_traceback(None)

    def _too_few(self, scope: str, instances: list[Pid]) -> str:
        found = f"{len(instances)} of {self._min_count} instances after {self._timeout_s:g} s"
        names = sorted(program_name(instance.node) for instance in instances)
        if len(names) > NAMES_SHOWN_MAX:
            names[NAMES_SHOWN_MAX:] = ["and others"]
        listed = f" ({', '.join(names)})" if names else ""
        problem = f"the service {self._request.name!r} on the Bus {scope!r} has {found}{listed}; no request was sent"
        return "; ".join([problem, *node().reasons_to_be_alone()])


class PinnedCaller:
    """Stands in for the ServiceCaller of one request, whose balancer then knows only ``instance``."""

    def __init__(self, caller: ServiceCaller, instance: Pid, request: PendingRequest) -> None:
        self.requests = caller.requests
        self.new_line = caller.new_line
        self.withdraw = caller.withdraw
        self.timeout_error = caller.timeout_error
        self._caller = caller
        self._instance = instance
        self._request = request

    def look_up(self, balancer: Balancer) -> None:
        is_instance = self._instance in self._caller.all_instances(balancer.name)
        balancer.set_instances([self._instance] if is_instance else [], 0, {})
        if not is_instance:  # it has left while the request waited for it. The request may be the caller of this method
            current_scheduler().loop.call_soon(self._finish_unsent)

    def stop_watching(self, balancer: Balancer) -> None:
        """Nothing watches the group."""

    def on_failure(self, request: PendingRequest, instance: Pid, failure: Any) -> None:
        if isinstance(failure, NoProcessError):
            self._finish_unsent()
        else:
            self._caller.on_failure(request, instance, failure)

    def _finish_unsent(self) -> None:
        instance = f"the instance of {self._request.name!r} in {program_name(self._instance.node)}"
        self._request.finish(NoMember(f"{instance} has stopped or is unreachable; the request did not run"))


def _warn_of_omissions(name: str, peers: list[str]) -> None:
    scheduler = current_scheduler()
    for peer in peers:
        if OMISSION_LOG not in scheduler.node_local:
            scheduler.node_local[OMISSION_LOG] = FailureLimit("request_all", 1, scheduler.loop, "possible omissions")
        if scheduler.node_local[OMISSION_LOG].allows((name, peer)):
            log.warning(MAY_OMIT, name, peer)


def _reply_of(node_name: str, outcome: bytes | Exception) -> ServiceReply:
    program = program_name(node_name)
    if isinstance(outcome, Exception):
        return ServiceReply(program, None, outcome)
    try:
        return ServiceReply(program, REQUESTER.decoder.decode(outcome), None)
    except DecodeError as error:
        return ServiceReply(program, None, error)
