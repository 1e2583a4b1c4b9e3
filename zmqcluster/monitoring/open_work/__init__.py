"""Open work: the failed, held, retrying and suspended jobs of a kind, and its parked mail, as the store has them."""
