"""Relays that work together: how an envelope reaches a twin that uses another relay (spec rmb 6.8).

A twin's record in the registry names the relays that it uses. A relay delivers to its own twins; what is for others it
sends to one of their relays. It never passes on what another relay sent, so nothing goes in circles.

An envelope on its way out (`outbound/`)
----------------------------------------

1. A client sends an envelope. `relay/routing` finds that the destination uses other relays, and gives the envelope to
   `Federation.put` (`federation.py`).
2. `candidates.py` chooses the relay: one of the record that we may connect to (`address_policy.py`), preferably
   one that works,
   and among these the one that failed least of late (`ranker.py`). The destination keeps that relay while it works, so
   that its envelopes stay in order.
3. The envelope goes into the outbox of that relay, a stream in the store (`outbox.py`). Only then does the client hear
   that the envelope is safe. From here on no crash of this relay loses it.
4. Each outbox is emptied by one process. It holds a lease of a few seconds, which it renews (`sender_pool.py`). If it
   dies, another process on the same store takes the lease and continues.
5. That process runs one sender for each relay (`sender.py`), so a slow relay delays no other. The sender reads the
   oldest envelopes, sends them, and removes each one when the other relay has taken it.
6. There are two ways to send (`choosing.py`). A relay of this project offers a lasting link: one WebSocket with many
   envelopes per frame (`link_speaker.py`). Every other relay gets one HTTP request per envelope (`post_speaker.py`).
   Both prove who we are with the relay's own key (`identity.py`, `signature.py`, `link_signature.py`).

When the other relay does not take it
-------------------------------------

It answers that it does not want this envelope
    `fallbacks.py` tries the next relay of the record. When all have refused, the requester gets an error.
It fails for one destination only, such as a full mailbox
    Envelopes for that destination wait, or leave by another relay. All others go on.
It is down for a minute
    Envelopes that have another working relay leave by that one. The rest waits in the outbox. The sender tries again
    after half a second, and doubles the pause up to 30 seconds. After three failures in a row it sends only a few
    probes. The first success opens the way for everything (`health.py`).
It is down for an hour
    The same; the pauses do not grow further. A full outbox refuses new envelopes, and their senders are told when to
    try again. Envelopes that expire leave the outbox, and their requesters get an error. A restart of this relay
    changes nothing: envelopes and pauses are in the store.
It is gone for good
    Every envelope in its outbox ends in one of these ways, after a week at the latest. The operator can end it at once
    with `rmb-relay federation drain` (`relay/commands/federation.py`). A relay for which nothing waits is forgotten.

A connection can break after an envelope was taken and before we heard so. Then it is sent again, and the receiving
gateway recognises the repeat.

An envelope on its way in (`inbound/`)
--------------------------------------

1. Another relay posts an envelope to `POST /`, or opens a link. `gate.py` checks who it is: by its signature, made with
   the key that the relay publishes (`peers.py` fetches and remembers keys), or by its address, if the operator has
   listed it (`listed.py`). Then it checks the rate of that relay.
2. A post that came before is not stored twice (`repeats.py`).
3. The envelope must be for a twin that uses this relay, and signed by its source; only errors may come unsigned
   (`post.py`; for links `link.py` and `link_policy.py`).
4. It goes to the connected client, or into the mailbox, like any other envelope.

The promises in detail, and what happens when things interleave, are in `DESIGN.md`.
"""
