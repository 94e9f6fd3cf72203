"""rmb-relay: the server that routes envelopes between connected gateways. It reads addresses, never payloads.

Connecting
----------
Gateways are usually behind NAT, so they connect to the relay by WebSocket. `entrance/listener.py` accepts the TCP
connection, counts it against the limit of its address, and performs the TLS handshake. `http/server.py` reads the
request. A client authenticates its twin id with a token (`signin/token.py`), and the operator may admit only some
twins (`signin/admission.py`).

After the handshake, a `WebSocketConnection` (`connections/connection.py`) reads frames, sends pings and closes
gracefully. It has two parts: the peer (`connections/session.py` for an authenticated client) and the protocol.
`connections/rmb1.py` implements the protocol of existing relays: one envelope per message, without acknowledgements.
`connections/rmb2.py` implements rmb-peer's acknowledged link: many envelopes per frame, and the sender receives an
outcome for each.

The session is registered in the session table (`delivery/sessions.py`). A twin may have several sessions with
different names; of two connections with the same name, the newer one wins.

Routing an envelope
-------------------
`routing/rmb1_intake.py` or `routing/rmb2_intake.py` extracts the envelope from its frame and passes it to
`routing/routing.py`, which applies the same steps to every envelope:

1. Check the sender: the source must be the authenticated twin, within its rate limits (`routing/policy.py`).
2. Echo an envelope ping back to its sender.
3. Check that the envelope has a destination and has not expired (`routing_rules.py`).
4. If the destination is connected to this process, deliver the envelope.
5. Otherwise look up the destination's relays in the twin registry. On a cache miss the envelope waits, in order with
   all other envelopes for that destination.

Reading is throttled for a sender that is too fast, or whose receiver is lagging (`routing/backpressure.py`).

Delivery to a connected session
-------------------------------
From rmb.2 to rmb.2 the envelope is delivered directly from memory (`delivery/handover.py`). The sending gateway keeps
it until the receiving gateway has acknowledged it, so Redis is not needed. If the receiving gateway does not
acknowledge it within a second, or disconnects, the envelope is stored.

In all other cases the envelope is appended to the session's mailbox (`delivery/delivery.py`), and the session's feed
(`delivery/feed.py`) delivers it immediately. It is deleted when the client has acknowledged it: by an outcome in
rmb.2, or by the pong for a later ping in rmb.1.

Delivery to an offline session
------------------------------
Envelopes for an offline session wait in its mailbox in Redis or Valkey (`mailboxes/`). When the session connects, its
feed reads the mailbox page by page, oldest first, and then switches to live delivery. A request that expires, or is
dropped from a full mailbox, is reported to its requester (`delivery/dropped.py`, `delivery/error_replies.py`).

Several processes, also on several hosts, can share one Redis and act as one relay. `delivery/redis_presence.py` tracks
which process each session is connected to, and that process is notified of new mailbox entries.

Federation
----------
Envelopes for a twin that uses other relays go through an outbox for one of those relays (`federation/outbound/`).
Envelopes from other relays arrive in `federation/inbound/` and are delivered locally or rejected, never forwarded.

Startup and shutdown
--------------------
`app.py` builds all components and shuts them down in reverse order. `DESIGN.md` lists the guarantees and their
reasons, and links to the design pages of the packages.
"""

from rmb_peer import __version__

__all__ = ["__version__"]
