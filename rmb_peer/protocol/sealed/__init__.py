"""Encryption format 2 (spec sealed): prekeys, epoch keys and message encryption."""
