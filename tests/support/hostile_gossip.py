"""Seeded gossip messages of every type, with hostile values."""

from rmb_peer.gossip.core import messages as m
from tests.support import hostile


def hostile_body(rng, twins, payload, iroh=False):
    """Return a message of a random type. `payload(life, number)` makes a payload message that passes verification."""

    def twin():
        return rng.choice(twins) if rng.random() < 0.7 else hostile.number(rng, 32)

    def life():
        return rng.randrange(3) if rng.random() < 0.7 else hostile.number(rng)

    def number():
        return rng.randrange(1, 20) if rng.random() < 0.6 else max(1, hostile.number(rng))

    def key():
        return rng.randbytes(32) if iroh or rng.random() < 0.1 else m.Stamp(twin(), life(), number())

    def data():
        return None if rng.random() < 0.3 else hostile.blob(rng, rng.choice((480, 2000, 4000 if iroh else 16_000)))

    def several(make, most):
        return tuple(make() for _ in range(rng.choice((0, 1, 1, 3, 3, most))))

    def info():
        return m.PeerInfo(twin(), data())

    def held():
        return m.Held(twin(), life(), number(), number() - rng.randrange(2))

    hops = hostile.number(rng, 16)
    makers = [
        lambda: m.Join(data()),
        lambda: m.ForwardJoin(info(), hops),
        lambda: m.Shuffle(twin(), several(info, 32), hops),
        lambda: m.ShuffleReply(several(info, 32)),
        lambda: m.Neighbor(rng.choice(list(m.Priority)), data(), rng.choice((None, False, True))),
        lambda: m.Disconnect(rng.random() < 0.5, rng.choice(list(m.Reason))),
        m.Prune,
        lambda: m.Graft(rng.choice((None, key())), hops),
        lambda: m.IHave(several(lambda: m.Announcement(key(), hops), 100)),
        lambda: m.Gossip(key(), hostile.blob(rng, 4000), rng.choice((None, hops)), hostile.blob(rng, 65)),
        *[lambda: payload(life(), number())._replace(round=hops, repair=rng.random() < 0.2)] * 6,
    ]
    if not iroh:
        makers += [
            lambda: m.Ping(hostile.number(rng)),
            lambda: m.Pong(hostile.number(rng)),
            lambda: m.NotHeld(key()),
            lambda: m.Digest(several(held, 600), rng.random() < 0.3),
            lambda: m.Summary(several(held, 600)),
            lambda: m.Fetch(several(lambda: m.Wanted(twin(), life(), *sorted((number(), number()))), 600)),
            lambda: m.HistoryRequest(hostile.number(rng, 32)),
        ]
    return rng.choice(makers)()
