"""The change of the number of shards in a running cluster, also from none and back to none."""
