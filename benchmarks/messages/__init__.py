"""The message bus as users write it: their own classes, sent to topics from asyncio tasks, between hosts."""
