"""Durable workers for tests, and the nodes that run them in OS processes."""
