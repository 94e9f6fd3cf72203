"""The envelopes that other relays send, by HTTP POST or over links, once `federation.inbound` has admitted them."""
