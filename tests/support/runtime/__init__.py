"""Programs for the tests of a node in its OS process: threads, forks, the garbage collector and Sentry."""
