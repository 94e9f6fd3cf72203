"""Step 1: the sender's gateway accepts a durable message.

`intake.py` validates a request that has `keep`, and finds its destinations. `acceptance.py` builds the change that
charges it to the quotas, and moves it from the outbox to the queue of each destination. `superseding.py` adds the
generation of its key. Its program gets the receipt `accepted` once that is on disk (`receipts.py`). If a site name
changes its holder later, `readdressing.py` keeps the queued messages from the former one.

Next: `sending/`.
"""
