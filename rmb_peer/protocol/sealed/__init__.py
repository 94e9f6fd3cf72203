"""Sealed format 2 (spec sealed): prekeys, epochs, and the messages under them."""
