"""Durable messages: the sender's gateway keeps each until the receiver's has stored it, and then awaits its ending.

    program --> outbox --> queue ---- batch ----> service's list --> worker
                             |  <---- ack -----         |              |
    program <-- outcome <-- awaited <-- report <----- owed <-----------+

The path of one message:

**1. It is accepted** (`intake.py`, `acceptance.py`). The gateway validates a request that has `keep`, charges it to the
quotas (`quota.py`), and moves it from the outbox to the queue of each destination (`queue.py`). Its program gets the
receipt `accepted` once that is on disk (`receipts.py`).

**2. It waits** until its destination responds to a probe (`sender.py`). If its `keep` ends first, it fails.

**3. It travels** in a numbered batch (`transfer.py`, `wire.py`), or in pieces if it is large (`upload.py`).

**4. The receiver stores it** (`receiver.py`). One script (`receiving.lua`) drops a retransmission or the repeat of a
key, removes a message that this one replaces (`replacing.lua`), and pushes it to its service's list. A scheduled
message waits in the retry set. From then on, the receiver *owes* a report.

**5. The acknowledgement ends its time in the queue** (`outcomes.py`). The sender now *awaits* the report, and keeps a
copy for the dead letter.

**6. The receiver reports** (`reports.py`) the worker's response, or why none came. The report is a durable message too,
so it takes steps 2 and 3 in the other direction, unless the sender fetches it (`fetching.py`).

**7. The message ends** (`outcomes.py`). Its program gets the result. `endings.py` has the table of all endings: it
decides whether the key is free again, who gets a dead letter, and what a retry does.

Until step 7, the sender can cancel the message by its uid or key (`cancelling.py`, `key_search.py`).

Steps 1 and 5 to 7 are guarded changes (`changes.py`), which happen once however often they are attempted. `engine.py`
joins steps 2 to 4, and `local_programs.py` the others. `keys.py` lists the Redis keys, and DESIGN.md has the reasons.
"""
