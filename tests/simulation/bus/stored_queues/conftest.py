from tests.support.bus.queue_world import world

__all__ = ["world"]
