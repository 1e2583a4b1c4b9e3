"""Workers: durable servers that start on demand (virtual actors). api.py has the public class ``Workers``."""
