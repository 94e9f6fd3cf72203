"""What waits in the lists of local programs: quotas, expiry and cancellation."""
