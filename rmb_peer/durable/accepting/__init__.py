"""Step 1: the sender's gateway accepts a durable message.

`intake.py` validates a request that has `keep` or another durable field, and finds its destinations. `acceptance.py`
builds the change that charges it to the quotas, and moves it from the outbox to the queue of each destination.
`superseding.py` adds the generation of its key. The same change pushes the receipt `accepted`, if the program wants
one. Where the gateway syncs an embedded Redis itself, `receipts.py` holds that back until the message is on disk.
If a site name changes its holder later, `readdressing.py` keeps the queued messages from the former one.

Next: `sending/`.
"""
