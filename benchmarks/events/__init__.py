"""Tokens of a service that a web server forwards as server-sent events."""
