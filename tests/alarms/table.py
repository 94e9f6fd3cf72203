"""The alarms of every feature: which events wake nobody, and which alert each failure raises.

A cell is `Quiet`, `Loud`, or the reason why it does not apply. Every `Loud` alert must also end in time.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Quiet:
    """`event` is a method of the row's network. The `unaffected` sites pass their checks throughout."""

    event: str
    unaffected: tuple[str, ...] = ("office",)


@dataclass(frozen=True)
class Loud:
    """One waking alert fires. `service` is its label `subject`; for a whole program, its code or its name."""

    event: str
    site: str
    service: str
    unaffected: tuple[str, ...] = ()


BOTH = ("office", "shop")

EVERYWHERE = {
    "deployment at a site": Quiet("shop_is_deployed"),
    "deployment of the relay": Quiet("relay_is_deployed", ()),
    "restart of Redis": Quiet("redis_restarts"),
    "another site's power cut": Quiet("shop_loses_power"),
}
THROUGH_GATEWAYS = EVERYWHERE | {
    "idle partner's outage": Quiet("idle_partner_is_down", BOTH),
    "dead gateway": Loud("gateway_is_dead", "shop", "RmbDown", ("office",)),
}
THROUGH_BRIDGES = EVERYWHERE | {
    "idle partner's outage": "a bridge always waits for its publisher, so this is another site's power cut",
    "mistyped command": "nobody types the commands that bridges send",
    "dead worker": Loud("bridge_is_dead", "shop", "RmbDown", ("office",)),
    "dead gateway": "a bridge uses no gateway; these are stopped throughout",
}
MISTYPED = Quiet("commands_are_mistyped")
NO_SERVER = "only tunnels and bridges have a server behind them"
DEAD_TUNNELS = Loud("tunnels_are_dead", "shop", "tunnels_not_working")

GATEWAY_ROWS = {
    "calls": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": Quiet("calls_drain", BOTH),
        "dead worker": Loud("price_worker_is_dead", "shop", "price"),
        "dead server": NO_SERVER,
        "stuck transfer": Loud("price_worker_hangs", "shop", "price"),
    },
    "durable messages": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": Quiet("orders_drain", BOTH),
        "dead worker": Loud("order_worker_is_dead", "shop", "order"),
        "dead server": NO_SERVER,
        "stuck transfer": Loud("kiosk_stays_off", "office", "kiosk"),
    },
    "HTTP tunnels": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": "a request waits for a minute at most, and has then failed",
        "dead worker": DEAD_TUNNELS,
        "dead server": Loud("web_server_is_dead", "shop", "web"),
        "stuck transfer": Loud("web_server_hangs", "shop", "web"),
    },
    "TCP tunnels": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": "a connection has no queue: its sender waits",
        "dead worker": DEAD_TUNNELS,
        "dead server": Loud("tcp_server_is_dead", "shop", "pg"),
        "stuck transfer": "a tunnel cannot tell a silent server from an idle connection",
    },
    "topics": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": Quiet("news_drain", BOTH),
        "dead worker": Loud("reader_is_dead", "shop", "news"),
        "dead server": NO_SERVER,
        "stuck transfer": "a topic does not wait for a subscriber; a full list is the dead worker",
    },
    "partners": THROUGH_GATEWAYS
    | {
        "mistyped command": MISTYPED,
        "draining backlog": Quiet("quotes_drain", BOTH),
        "dead worker": Loud("quote_worker_is_dead", "shop", "quote"),
        "dead server": NO_SERVER,
        "stuck transfer": Loud("needed_partner_is_down", "", "partner_outbox_stuck"),
    },
}

BRIDGE_ROWS = {
    "NATS bridge": THROUGH_BRIDGES
    | {
        "draining backlog": Quiet("jobs_drain", ("shop",)),
        "dead server": Loud("nats_is_dead", "office", "nats_disconnected"),
        "stuck transfer": Loud("stream_rejects_jobs", "office", "subscription_failing"),
    },
    "S3 bridge": THROUGH_BRIDGES
    | {
        "draining backlog": Quiet("files_drain", ("shop",)),
        "dead server": Loud("s3_is_dead", "shop", "subscription_failing"),
        "stuck transfer": Loud("bucket_rejects_files", "shop", "subscription_failing"),
    },
}

COLUMNS = {
    # Seconds for which the event lasts. An alert needs two minutes after its problem has begun.
    "deployment at a site": 0,
    "deployment of the relay": 0,
    "restart of Redis": 0,
    "another site's power cut": 240,
    "idle partner's outage": 210,
    "mistyped command": 120,
    "draining backlog": 180,
    "dead worker": 240,
    "dead server": 240,
    "dead gateway": 210,
    "stuck transfer": 285,
}
