"""The gateway: carries JSON messages between Redis lists of local programs and the network of relays.

    program --> msgbus.system.local --> outbox --> endpoint --> relay --> endpoint --> msgbus.<command> --> service
                                                                                                            |
    program <-- its `ret` list <-- endpoint <-- relay <-- endpoint <-- outbox <-- msgbus.system.reply <-----+

This is the way of one request, and of its answer.

**1. A program asks.** It pushes a JSON object to the list `msgbus.system.local`. The object names the command, the
twins that are asked (`dst`), and the list on which the program waits for answers (`ret`).

**2. The gateway takes it** (`outbound.py`, `queues/dequeue.py`). One script moves everything that is there into a
stream, the *outbox*. From now on the gateway answers for the message: if the process dies, the next run finds it in
the outbox.

**3. It is read.** A mistake, such as bad base64 or an expired lifetime, is told at once on the program's `ret`
list, and the message is kept as a dead letter. The uid of the request is computed from its place in the outbox, so
that it is the same if the message has to be sent again.

**4. The gateway writes down who waits** (`pending.py`): the `ret` list, the twins that are asked, and a deadline.
Only then the message may leave. Meanwhile the endpoint makes it ready.

**5. It is sealed, signed and sent** (`endpoint/sender.py`), one envelope for each destination. The endpoint looks
up the receiver's key and relays in the registry of twins, and gives the envelope to a relay (`transport/`).

**6. The relay acknowledges it.** `Outbound` hears how far it has come, and `outbox_writer.py` removes it from the
outbox. If it cannot be sent, the program gets an error with the reason. Error and removal are written by one
script.

**7. The other gateway receives it** (`endpoint/receiver.py`). The endpoint checks that the envelope is for this
twin and not expired, looks up the sender, verifies the signature and decrypts the payload.

**8. It is pushed to the list of its service** (`inbound.py`), `msgbus.<command>`. The same script writes two marks,
by which a repeat is recognised. When the store has answered, `inbound.py` settles the message: only now the relay
forgets it. If the gateway dies before, the relay delivers it again, and the marks keep it from being pushed twice.

**9. The service answers.** It pops the request, and pushes its answer to `msgbus.system.reply`. The answer takes
the same way back: steps 2, 3, 5 and 6 here, 7 and 8 at the gateway that asked. There the record of step 4 says
which `ret` list gets it.

**10. Or nobody answers** (`deadlines.py`). Once a second the gateway looks for requests whose deadline has passed,
and pushes one error for each destination that is silent. The store decides whether an answer or this error came
first; the other one is dropped. So a program hears of each destination how it ended, and not twice by an answer and
an error.

Around this way:

- `app.py` puts the parts together, starts them, and stops them in order.
- `config.py` has the settings.
- `registration.py` makes our own record in the registry of twins say which relays and key we use.
- `status.py` collects what `rmb-peer status`, `/metrics` and `/readyz` show; `http.py` serves the last two.
- `probe.py` sends a request to ourselves, through the relay and back, to see whether messages flow.

DESIGN.md has the guarantees and the reasons.
"""
