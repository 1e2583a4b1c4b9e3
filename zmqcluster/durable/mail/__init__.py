"""Letters from outside a durable server: enqueuer.py commits them, and transactional/ joins a user's transaction."""
