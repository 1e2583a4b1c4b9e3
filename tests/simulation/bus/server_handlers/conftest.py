from tests.support.bus.server_world import world

__all__ = ["world"]
