"""Where a received request is, and how it leaves. `../DESIGN.md` has the table of its states and endings.

`formats.py` reads what is stored, and `places.py` names the keys of each state. `search.py` has the gateway's paced
searches, and `reading.py` has the blocking ones of commands.
"""
