"""Stored queues, beside JetStream and Redis Streams."""
