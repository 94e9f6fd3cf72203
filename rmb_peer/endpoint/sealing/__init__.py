"""Sealed format 2 at work: our prekeys, what is known of others, and the questions between both (spec sealed)."""
