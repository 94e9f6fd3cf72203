"""Steps 4 and 6: the receiver's gateway stores a message, and later reports what became of it.

`receiver.py` checks a batch, and stores it with one script (`batch_script.py`, `receiving.lua`). That drops a
retransmission or the repeat of a key (`signers.py`), removes a message that this one replaces, and pushes it to its
service's list. A scheduled message waits in the retry set. From then on, the receiver *owes* a report.

`reports.py` queues that report: the worker's response, or why none came (`evictions.py`). It is a durable message too,
so it passes `sending/` in the other direction, and arrives at the `receiver.py` of the sender's gateway.

Next: `ending/`, to which `LocalPrograms.pushes` (`../local_side.py`) passes the report.
"""
