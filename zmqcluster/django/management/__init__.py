"""Management commands of the Django application."""
