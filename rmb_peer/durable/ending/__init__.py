"""Steps 5 and 7: the sender's gateway learns that a message has arrived, and then how it has ended.

After the acknowledgement, `outcomes.py` removes the message from its queue, and *awaits* its report. It keeps a copy of
a one-way message for the dead letter. With the report, or without one in time, it gives the program the result.
`../endings.py` decides whether the key is free again, and who gets a dead letter. `late_reports.py` corrects a letter
whose report comes after all. To cancel by key, `key_search.py` and `keyed_letters.py` find a key's messages and
letters.

This is the last step.
"""
