"""Stored dead letters of every kind, through a synchronous client: for operators' commands, and for `resending/`.

`reader.py` reads them from a gateway's Redis, and `stream.py` has the steps that retry, purge and acknowledge them.
They are here, and not in `queues/dead/`, because a letter has an ending, and its retry can withdraw a queued report.
"""
