"""Pydantic AI in jobs: ``Agent(..., capabilities=[JobDurability()])``. It needs the extra ``pydantic-ai``.

    durability.py  ``JobDurability``, the capability
    runs.py        the agent runs of one attempt, and the names of their steps
    operation.py   a model request or a tool call as a step
    idle_runs.py   lets a job be suspended while it waits inside ``agent.run``
"""

from zmqcluster.pydantic_ai.durability import JobDurability

__all__ = ["JobDurability"]
