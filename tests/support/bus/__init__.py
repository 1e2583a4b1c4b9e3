"""Programs, simulated clusters and checks for the tests of broadcasts, groups and services."""
