"""The base of px's expected errors. It imports nothing, so that a short command does not load the member."""


class PxError(Exception):
    """An error that ends a command with exit code 1. The message gives the cause and the remedy."""
