"""Baseline redis_default: with its default interval of syncs, so a power cut loses confirmed messages."""

from benchmarks.queues.queues_redis import new_trial
from benchmarks.queues.trial import serve_trials

if __name__ == "__main__":
    serve_trials(lambda _: new_trial(is_synced=False))
