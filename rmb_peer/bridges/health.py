"""A bridge's `/health` and `/metrics` pages, with the names that rhio's dashboards expect (spec bridge 7)."""

from typing import Any

from rmb_peer.bridges.problems import listed_problems, state_problems
from rmb_peer.monitoring.prometheus import Sample, family, text_of
from rmb_peer.runtime.problems import is_healthy, problems_gauge
from rmb_peer.runtime.status_causes import (
    is_unchecked,
)

Status = dict[str, Any]
"""The status document that `BridgeProcess.status` returns."""

NOT_SENT = "not sent: "
"""Name prefix of the status counters for published messages that were not sent to readers; the reason follows."""

_OBJECT_STATES = ("left_out", "replaced", "restored", "held_deletions", "source_unreadable", "source_archived")

_FAILING_WARNINGS = ("name_unknown", "publisher_absent")
"""They wake nobody, but released probes take a healthy bridge to be up to date."""


def problems(status: Status) -> list[str]:
    """Return everything that fails `/health`, each reason once. Doubtful settings do not: a restart repairs none."""
    failing = (one for one in state_problems(status) if one.code in _FAILING_WARNINGS or not is_healthy([one]))
    return list(dict.fromkeys(one.cause for one in failing))


def health(status: Status, *, liveness: bool = False) -> tuple[int, dict[str, Any]]:
    """Return the HTTP status code and JSON body of a bridge's `/health` page.

    Each of `problems` gives an error status; with `liveness`, only a lost connection to NATS or the relay does.
    """
    buckets = status["buckets"]
    troubles = problems(status)
    is_down = bool(status["nats"] or status["relay"] is False) if liveness else bool(troubles)
    checked_ms = int(status["time_s"] * 1000)
    document: dict[str, Any] = {
        "status": "Error" if is_down else "Running",
        "healthy": not troubles,
        "role": status.get("role", "active"),
        "msg": "; ".join(troubles) or None,
        "problems": [problem.to_json() for problem in listed_problems(status)],
        "streams": {
            "published": [
                {"stream": one["stream"], "subject": one["subject"], **_state(one["last_error"], checked_ms)}
                for one in status["published"]
            ],
            "subscribed": [
                {
                    "source": one["source"],
                    "stream": one["stream"],
                    "subject": one["subject"],
                    **_state(one["last_error"], checked_ms),
                    "behind_messages": one["behind_messages"],
                    "last_message_s_ago": one["last_message_s_ago"],
                    "skipped_messages": one["skipped"]["total"],
                }
                for one in status["subscribed"]
            ],
        },
        "stores": {
            "published": [
                {
                    "bucket": one["bucket"],
                    **_state(one["last_error"], checked_ms),
                    "objects": one["objects"],
                    "hashing": one["hashing"],
                }
                for one in buckets["published"]
            ],
            "subscribed": [
                {
                    "source": one["source"],
                    "remote_bucket": one["bucket"],
                    "local_bucket": one["local_bucket"],
                    **_state(one["last_error"], checked_ms),
                    "objects": one["objects"],
                    "wanted": one["wanted"],
                    "wanted_bytes": one["wanted_bytes"],
                    "bytes_per_s": one["bytes_per_s"],
                }
                for one in buckets["subscribed"]
            ],
        },
    }
    return (500 if document["status"] == "Error" else 200), document


def readiness(status: Status) -> tuple[int, dict[str, Any]]:
    """Return the HTTP status code and JSON body of a bridge's `/readyz` page.

    A bridge is ready if it is active, or is a standby that could take over.
    """
    error = status["lease_error"] or status.get("standby_error")
    return 503 if error else 200, {"ready": not error, "role": status["role"], "reason": error or None}


def _state(error: str, checked_ms: int) -> dict[str, Any]:
    state = "New" if is_unchecked(error) else "Inactive" if error else "Active"
    return {"status": state, "last_error": error or None, "last_check_time": checked_ms}


def metrics(status: Status) -> bytes:
    """Render a bridge's status as its Prometheus `/metrics` page.

    Subject labels hold the configured subject filters, not the subjects of individual messages, to keep cardinality
    bounded.
    """
    received: list[Sample] = [
        (
            {"source": "network", "msg_type": "nats_message", "subject": one["subject"]},
            one["counts"].get("stored", 0),
        )
        for one in status["subscribed"]
    ]
    dropped: list[Sample] = [
        ({"subject": one["subject"], "reason": reason}, count)
        for one in status["subscribed"]
        for reason, count in sorted(one["counts"].items())
        if reason != "stored"
    ]
    behind: list[Sample] = [
        ({"source": one["source"], "subject": one["subject"]}, one["behind_messages"]) for one in status["subscribed"]
    ]
    counts = status["counts"]
    refused: list[Sample] = [
        ({"reason": name.removeprefix("refused: ")}, count)
        for name, count in sorted(counts.items())
        if name.startswith("refused: ")
    ]
    withheld: list[Sample] = [
        ({"reason": name.removeprefix(NOT_SENT)}, count)
        for name, count in sorted(counts.items())
        if name.startswith(NOT_SENT)
    ]
    problem_objects: list[Sample] = [
        ({"bucket": one["bucket"], "state": state}, one.get(state) or 0)
        for one in status["buckets"]["published"]
        for state in ("unreadable", "archived")
    ]
    downloads: list[Sample] = []
    wanted: list[Sample] = []
    for one in status["buckets"]["subscribed"]:
        names = {"local_bucket": one["local_bucket"], "remote_bucket": one["bucket"]}
        done = one["counts"].get("fetched", 0) + one["counts"].get("copied", 0)
        downloads += [
            (names | {"msg_type": "done"}, done),
            (names | {"msg_type": "error"}, one["counts"].get("failed", 0)),
        ]
        wanted.append((names, one["wanted_bytes"]))
        problem_objects += [(names | {"state": state}, one.get(state) or 0) for state in _OBJECT_STATES]
    relay: list[Sample] = [] if status["relay"] is None else [({}, status["relay"])]
    is_active = status.get("role") != "standby"
    nats: list[Sample] = [({}, not status["nats"])] if is_active else []
    takeovers: list[Sample] = [({}, status.get("takeovers", 0))]
    handovers: list[Sample] = [({}, status.get("handovers", 0))]
    rules_differ: list[Sample] = [({}, status.get("rules_differ", False))]
    lines = [
        *family("message_receive_total", "counter", "Replicated messages stored locally.", received),
        *family(
            "message_send_total", "counter", "Messages sent to subscribers.", [({}, counts.get("messages sent", 0))]
        ),
        *family("message_failure_total", "counter", "Message replication failures, by reason.", dropped),
        *family("message_withheld_total", "counter", "Published messages that were not sent, by reason.", withheld),
        *family("message_behind", "gauge", "Messages at the publisher that are not replicated yet.", behind),
        *family("blobs_download_total", "counter", "Object downloads, by result.", downloads),
        *family("blobs_wanted_bytes", "gauge", "Bytes of objects that are not downloaded yet.", wanted),
        *family("blobs_not_replicated", "gauge", "Objects that are not replicated, by state.", problem_objects),
        *family("question_refused_total", "counter", "Rejected requests, by reason.", refused),
        *family(*problems_gauge(listed_problems(status))),
        *family("bridge_healthy", "gauge", "Whether /health reports it as healthy.", [({}, not problems(status))]),
        *family("bridge_active", "gauge", "Whether this process is active, and not a standby.", [({}, is_active)]),
        *family("bridge_takeovers_total", "counter", "Times that this process acquired the lease.", takeovers),
        *family("bridge_handovers_total", "counter", "Handovers for lack of a relay.", handovers),
        *family("bridge_rules_differ", "gauge", "Whether the processes' access rules differ.", rules_differ),
        *family("nats_connected", "gauge", "Whether the NATS server is connected.", nats),
        *family("relay_connected", "gauge", "Whether a relay is connected.", relay),
    ]
    return text_of(lines)
