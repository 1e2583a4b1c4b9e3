"""The rows ``pubsub.*``, ``genserver.*`` and ``codec.*``: users' classes, sent between hosts from asyncio tasks."""
