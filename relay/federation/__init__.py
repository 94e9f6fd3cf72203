"""Federation: delivery of envelopes to twins that use another relay (spec rmb 6.8).

A twin's registry record lists its relays. A relay delivers to its own twins and forwards all other envelopes to one of
the destination's relays. It never forwards an envelope that came from another relay, so there are no routing loops.

Outbound path (`outbound/`)
---------------------------
1. A client sends an envelope. `relay/routing` finds that the destination uses other relays, and passes the envelope to
   `Federation.put` (`federation.py`).
2. `candidates.py` chooses a relay from the record that the address policy allows (`address_policy.py`). It prefers
   healthy relays, and among them the one with the fewest recent failures (`ranker.py`). The choice is sticky while the
   relay is healthy, so that a destination's envelopes stay in order.
3. The envelope is appended to that relay's outbox, a Redis stream (`outbox.py`). Only then is it acknowledged to the
   client. From this point it survives a crash of this relay.
4. One process consumes each outbox, under a renewable lease of a few seconds (`sender_pool.py`). If it dies, another
   process that shares the Redis acquires the lease and continues.
5. That process runs one sender per remote relay (`sender.py`), so a slow relay delays no other. The sender reads the
   oldest envelopes, sends them, and removes each one when the remote relay has accepted it.
6. There are two transports (`transport_selection.py`). Relays of this project offer a persistent link: one WebSocket
   with many envelopes per frame (`link_transport.py`). Other relays get one HTTP POST per envelope
   (`post_transport.py`). Both authenticate with this relay's key (`identity.py`, `signature.py`, `link_signature.py`).

When the remote relay does not accept an envelope
-------------------------------------------------
It rejects the envelope
    `fallbacks.py` tries the next relay of the record. When all have rejected it, the requester gets an error.
It fails for one destination only, for example because of a full mailbox
    Envelopes for that destination wait, or fail over to another relay. Other destinations are not affected.
It is down for a minute
    Envelopes fail over to another healthy relay if they have one; the rest stay in the outbox. The sender retries with
    exponential backoff, from half a second up to 30 seconds. After three consecutive failures the circuit breaker
    opens and only a few probes are sent. The first success closes it (`health.py`).
It is down for an hour
    The same, at the maximum backoff. A full outbox rejects new envelopes with a retry delay. Expired envelopes are
    removed, and their requesters get an error. Envelopes and backoff state are in Redis, so they survive a restart.
It is gone permanently
    Every envelope leaves the outbox in one of these ways within a week. The operator can empty the outbox at once with
    `rmb-relay federation drain` (`relay/commands/federation.py`). A relay with an empty outbox is forgotten.

Delivery is at least once: if a connection breaks before the acknowledgement arrives, the envelope is sent again, and
the receiving gateway deduplicates it.

Inbound path (`inbound/`)
-------------------------
1. A remote relay posts an envelope to `POST /`, or opens a link. `gate.py` authenticates it, either by a signature
   made with its published key (`peers.py` fetches and caches keys) or by its address, if the operator has listed it
   (`allowlist.py`). Then it applies that relay's rate limit.
2. Duplicate posts are not stored again (`dedup.py`).
3. The envelope must be for a twin that uses this relay, and signed by its source; only errors may be unsigned
   (in `relay/connections/relays/`: `post.py`; for links `link.py` and `link_policy.py`).
4. It is delivered to the connected client, or to the mailbox, like any other envelope.

`DESIGN.md` has the guarantees and race conditions in detail.
"""
