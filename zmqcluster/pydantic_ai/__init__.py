"""Pydantic AI in jobs: ``Agent(..., capabilities=[JobDurability()])``. It needs the extra ``pydantic-ai``."""

from zmqcluster.pydantic_ai.durability import JobDurability

__all__ = ["JobDurability"]
