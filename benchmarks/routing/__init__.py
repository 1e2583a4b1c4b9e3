"""Routing by interest: what bystanders, floods and subscriptions of other topics cost."""
