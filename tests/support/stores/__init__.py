"""Servers, proxies and schemas for the tests of stores. PostgreSQL itself is in ../postgres_server.py."""
