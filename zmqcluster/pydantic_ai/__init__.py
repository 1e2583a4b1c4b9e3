"""Pydantic AI in jobs: ``Agent(..., capabilities=[JobDurability()])``. It needs the extra ``pydantic-ai``.

    durability.py  ``JobDurability``, the capability
    steps.py       the model requests and tool calls of a run as steps, and the names of these steps
    idle_runs.py   lets a job be suspended while it waits inside ``agent.run``
"""

from zmqcluster.pydantic_ai.durability import JobDurability

__all__ = ["JobDurability"]
