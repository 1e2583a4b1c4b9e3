"""The permits of jobs: their side of a ``Limit``. The other side is in cluster/limits/."""
