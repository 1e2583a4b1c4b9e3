"""A system of many programs on two hosts, its faults, and the checks of its journals."""
