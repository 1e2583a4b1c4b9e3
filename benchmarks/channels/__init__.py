"""The channel layer of Django Channels, against that of Redis."""
