"""Nodes, load and the checker of histories for the tests of strong names."""
