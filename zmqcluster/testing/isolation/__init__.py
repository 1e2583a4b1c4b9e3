"""Runs a web application on the node of a test, so that it never reaches the real store and cluster."""
