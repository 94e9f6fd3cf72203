"""Mailboxes: per-session queues of undelivered envelopes in Redis, with their limits and expiry."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)
