"""Classification of the errors in status documents, whose released fields have only a text. No I/O."""

REFUSES_WRITES = "refuses writes"
REFUSES_TO_CONFIRM = "refuses to confirm writes"


def rejects_writes(store_problem: str | None) -> bool:
    """Return whether a gateway's `store_problem` stops writes. The others are risks."""
    return (store_problem or "").startswith((REFUSES_WRITES, REFUSES_TO_CONFIRM))


def lacks_replicas(store_problem: str | None) -> bool:
    """Return whether a gateway's `store_problem` is that too few replicas confirm."""
    return (store_problem or "").startswith(REFUSES_TO_CONFIRM)


def is_unknown_site(last_error: object) -> bool:
    """Return whether the `last_error` of a link is that the relay does not know the site."""
    return "twin not found" in str(last_error)


def is_about_certificate(reason: str) -> bool:
    """Return whether a px member is `not_connected` because of a certificate."""
    return "certificate" in reason


def is_unchecked(error: str) -> bool:
    """Return whether the error of a bridge's stream or bucket only means that it awaits its first check."""
    return error == "not asked yet"
