"""Topics: publish/subscribe among gateways, by gossip. The protocol logic is in `core`, which does no I/O.

The code calls a publisher `author`, and an incarnation of a publisher `life`. An incarnation is a period, such as one
run of the gateway, in which a publisher numbers its gossip messages from 1.
"""
