"""Escaping of untrusted text for display."""


def printable(text: str) -> str:
    """Return `text` on one line, with control and formatting characters escaped."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
