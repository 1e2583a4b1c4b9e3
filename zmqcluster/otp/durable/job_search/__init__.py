"""Finding and counting the jobs of all workers of a kind. It reads only the store, and needs no class."""
