"""The calls and casts of a job to its own server. They run only while the attempt that has sent them is current."""

from __future__ import annotations

from typing import Any

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.durable.jobs.attempt import CALL, CAST
from zmqcluster.durable.jobs.host import ServerJobs, named
from zmqcluster.durable.once.once import call_once, refuse_misfit

__all__ = ["OWN_CALL_METHODS"]


def _call(
    server: Any, job_id: str, number: int, name: str, key: str | None, /, *arguments: Any, **keywords: Any
) -> Any:
    """Run a job's call to its own server. In a step it has an idempotency key."""
    server._saved.feature(ServerJobs).running(job_id, number)
    method = getattr(type(server), name)
    function = method.handler if isinstance(method, CallMethod) else method.function
    if key is not None:
        return call_once({name: function}, server, name, key, *arguments, **keywords)
    try:
        return function(server, *arguments, **keywords)
    except TypeError as error:
        refuse_misfit(server, function, error)
        raise


def _cast(server: Any, job_id: str, number: int, name: str, /, *arguments: Any, **keywords: Any) -> Any:
    """Run a job's cast to its own server, or drop it if the attempt is over."""
    if server._saved.feature(ServerJobs).is_current(job_id, number):
        return getattr(type(server), name).function(server, *arguments, **keywords)
    return None


OWN_CALL_METHODS: tuple[CallMethod[..., Any] | CastMethod[...], ...] = (
    CallMethod(named(CALL, _call)),
    CastMethod(named(CAST, _cast)),
)
