"""A gateway as a real process, and its peers."""
