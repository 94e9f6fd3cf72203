"""The messaging endpoint of one twin: sends, receives and verifies envelopes through its relays."""
