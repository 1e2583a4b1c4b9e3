"""What each further node adds, up to a million awake workers: ``make bench-scale``."""
