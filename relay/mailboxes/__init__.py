"""Mailboxes: per-session queues of undelivered envelopes in Redis, with their limits and expiry."""
