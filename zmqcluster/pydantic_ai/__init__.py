"""Pydantic AI in jobs: ``Agent(..., capabilities=[JobDurability()])``. It needs the extra ``pydantic-ai``."""

try:
    from zmqcluster.pydantic_ai.durability import JobDurability
except ImportError as error:
    error.add_note('zmqcluster.pydantic_ai needs its extra: pip install "zmqcluster[pydantic-ai]"')
    raise

__all__ = ["JobDurability"]
