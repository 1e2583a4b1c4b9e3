"""What a network cut loses, what the subscriber is told, and how soon it has caught up."""
