"""The store in PostgreSQL. Importing this package needs the extra ``zmqcluster[postgres]``."""
