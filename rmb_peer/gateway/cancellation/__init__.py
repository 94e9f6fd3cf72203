"""The cancellation of requests, at both ends.

At the sender, `cancellations.py` takes a program's cancellation, ends what is still local, and sends `rmb.cancel`. At
the receiver, `cancel_command.py` removes the request from its list or worker. It notes it in `cancelled.py`, which the
receiving paths ask, so that a request that arrives later is dropped. `cancel_marks.py` limits those notes, and
`schedule_hold.py` keeps scheduled messages from starting while cancellations may be waiting at a relay.
"""
