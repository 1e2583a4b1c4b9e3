"""Background work on stored states: expiry of rows, retention, and deletion."""
