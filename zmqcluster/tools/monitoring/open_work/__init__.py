"""Open work: the jobs, alarms and letters of a kind that wait, are overdue or have failed, as the store has them."""
