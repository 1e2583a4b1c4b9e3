"""Sockets, proxies and raw ZMTP for the tests of transports and their security."""
