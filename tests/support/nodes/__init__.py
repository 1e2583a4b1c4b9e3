"""Clusters of whole nodes, in memory or on sockets, and the programs that call and overload them."""
