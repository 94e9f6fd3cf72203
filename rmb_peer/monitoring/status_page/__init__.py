"""The web status page shared by gateway and relay; each program supplies its own content.

Content is passed as a `View` of text, numbers and tables without markup, so an untrusted name or error message cannot
inject HTML.
"""
