"""A network key and random changes, for tests of the directory."""

from rmb_peer.protocol.directory.entry import Version
from rmb_peer.protocol.directory.facts import Membership, Relay, Removal, Retirement, Site, Suspension, sign_fact
from rmb_peer.protocol.signatures import Ed25519Signer

NETWORK_SEED = bytes(range(32))
NETWORK = Ed25519Signer(NETWORK_SEED)
TWINS, NAMES, GROUPS = range(1, 7), ("lisbon", "porto", "faro"), ("shops", "shops-north")


def key_of(number):
    return bytes([number]) * 32


def entry(fact, sequence=1, epoch=1):
    return sign_fact(NETWORK, fact, Version(epoch, sequence))


def random_fact(rng):
    """Few twins and names, so that changes collide."""
    twin, relay = rng.choice(TWINS), rng.randrange(3)
    facts = (
        Site(twin, key_of(twin), rng.choice((*NAMES, None))),
        Membership(twin, rng.choice(GROUPS), rng.random() < 0.6),
        Suspension(twin, rng.random() < 0.5),
        Relay(key_of(relay), f"wss://relay-{rng.randrange(9)}.example.org"),
        Removal(twin, (key_of(twin),)),
        Retirement(key_of(relay)),
    )
    return rng.choices(facts, (12, 12, 6, 4, 1, 0.3))[0]
