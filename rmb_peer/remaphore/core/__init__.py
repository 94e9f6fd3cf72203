"""The I/O-free logic of remaphore: grammars, wire format and rules. Time and randomness are arguments."""
