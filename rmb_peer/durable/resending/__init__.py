"""The retry of dead letters: by the sender's operator (`retry.py`), or at the request of their receiver.

The receiver notes each failure (`failures.py`), and `dead retry --at-senders` marks some as *asked*. `asking.py` brings
their uids to the sender, where `letters.py` decides on each. `answering.py` returns the outcomes.
"""
