"""The gateway: forwards JSON messages between the Redis lists of local programs and the network of relays.

    program --> msgbus.system.local --> outbox --> endpoint --> relay --> endpoint --> msgbus.<command> --> service
                                                                                                            |
    program <-- its `ret` list <-- endpoint <-- relay <-- endpoint <-- outbox <-- msgbus.system.reply <-----+

The path of one request and its response:

**1. A program submits a request.** It pushes a JSON object to the list `msgbus.system.local`. The object names the
command, the destination twins (`dst`) and the reply list (`ret`).

**2. The gateway dequeues it** (`outbound.py`, `queues/lists/dequeue.py`). One script moves a batch of items into a
stream, the *outbox*. If the process crashes after this point, the next run finds the message in the outbox.

**3. The request is validated.** An error, such as invalid base64 or an expired lifetime, is pushed to the `ret` list
immediately, and the message becomes a dead letter. The uid is derived from the outbox entry id, so a retransmission has
the same uid.

**4. The gateway stores a pending-request record** (`pending.py`): the `ret` list, the destinations and a deadline. The
message is not sent until the record is in Redis.

**5. The request is sealed, signed and sent** (`endpoint/sender.py`), one envelope per destination. The endpoint looks
up the receiver's key and relays in the twin registry and submits the envelope to a relay (`transport/`).

**6. The relay acknowledges it.** `Outbound` is notified, and `outbox_writer.py` deletes the outbox entry. If sending
fails, one script atomically pushes an error to the program and deletes the entry.

**7. The destination gateway receives it** (`endpoint/receiver.py`). The endpoint checks the destination and the expiry,
looks up the sender, verifies the signature and decrypts the payload.

**8. The request is pushed to its service's list** (`inbound.py`), `msgbus.<command>`. The same script writes the
deduplication keys. Only after Redis has replied does `inbound.py` acknowledge the message to the relay. If the gateway
crashes before that, the relay redelivers the message and the keys prevent a second push.

**9. The service responds.** It pops the request and pushes its response to `msgbus.system.reply`. The response goes
through steps 2, 3, 5 and 6 at this gateway, and 7 and 8 at the caller's, where the record of step 4 names the `ret`
list.

**10. Or the request times out** (`deadlines.py`). Once a second the gateway finds requests whose deadline has passed,
and pushes one error for each destination that has not responded. Redis decides atomically whether the response or the
error came first, and the other is dropped. A program therefore gets an outcome for each destination, and never both a
response and a timeout.

The modules of steps 2 to 6 and 10 are in `sending/`, those of step 8 in `receiving/`. `message_path.py` connects the
two, and `app.py` starts and stops everything.

A durable message leaves this path after step 2 (`sending/durable_items.py`). `durable/__init__.py` traces it.

DESIGN.md has the guarantees and the reasons.
"""
