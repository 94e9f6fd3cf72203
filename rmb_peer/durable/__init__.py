"""Durable messages: the sender's gateway keeps each until the receiver's has stored it, and then awaits its ending.

    program --> outbox --> queue ---- batch ----> service's list --> worker
                             |  <---- ack -----         |              |
    program <-- outcome <-- awaited <-- report <----- owed <-----------+

The path of one message, with the folder of each step:

1. `accepting/`: a program pushes a request with `keep`. The gateway moves it to the queue of each destination.
2. `sending/`: it waits until its destination responds to a probe.
3. `sending/`: it travels in a numbered batch.
4. `receiving/`: the receiver pushes it to its service's list, and from then on *owes* a report.
5. `ending/`: the acknowledgement ends its time in the queue. The sender now *awaits* the report.
6. `receiving/`: the receiver reports the worker's response, or why none came.
7. `ending/`: the message ends, and its program gets the result.

The gateway calls steps 1 and 6 from `gateway/sending/durable_items.py`, which gets the requests and the workers'
responses from the outbox. `parts.py` creates the parts, and runs their tasks.

Until step 7, the sender can cancel the message by its uid or key (`cancelling.py`). After a failure, either site
can have its dead letter (`letters/`) sent again (`resending/`). `tracking/` finds the step at which it is.
`forgotten_cancellations.py` removes the scheduled messages that a restore has brought back after their cancellation.

This folder has what the steps share: the queues (`queues.py`), their quotas (`quota.py`), the wire format (`wire.py`),
the table of all endings (`endings.py`), the Redis keys (`keys.py`) and the Lua scripts. Steps 1 and 5 to 7 are guarded
changes (`changes.py`), which happen once however often they are attempted. `local_side.py` joins them.
DESIGN.md has the reasons.
"""
