"""Nodes and applications for the tests of commands, and the faults that ``doctor`` must name."""
