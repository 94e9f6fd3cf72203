"""Where a received request is, and how it leaves. DESIGN.md has the table of its states and endings.

`formats.py` reads what is stored, `places.py` lists the places, and `search.py` has the gateway's paced searches.
"""
