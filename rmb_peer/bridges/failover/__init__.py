"""`bridge --standby`: the lease, and the change from one active process to the next."""
