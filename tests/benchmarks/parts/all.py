"""All parts, in the order in which they run."""

from tests.benchmarks.parts import (
    against,
    bridges,
    curves,
    end_to_end,
    failover,
    federation,
    large,
    main,
    objects,
    order,
    px,
    relay,
    sealing,
    sessions,
    topics,
    wan,
)

PARTS = {
    part.name: part
    for part in (
        *main.PARTS,
        against.PART,
        end_to_end.PART,
        relay.PART,
        sessions.PART,
        federation.PART,
        large.PART,
        sealing.PART,
        bridges.PART,
        objects.PART,
        *px.PARTS,
        order.PART,
        topics.PART,
        curves.PART,
        failover.PART,
        wan.PART,
    )
}
