"""Shards: groups of workers that are placed together, so that only their node knows them."""
