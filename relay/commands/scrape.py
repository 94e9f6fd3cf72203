"""An HTTP client for the metrics, readiness and description of a running relay."""

import http.client
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.network.authorities import client_context
from rmb_peer.runtime.network.relay_trust import PinMismatch, current_trust

ANSWER_S_MAX = 10.0
"""Timeout in seconds for an HTTP request to the relay: twice the longest time that its `/readyz` check takes."""

ANSWER_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of an HTTP response that a command reads from a running relay.

It is enough for the metrics of thousands of remote relays.
"""

Labels = tuple[tuple[str, str], ...]


class Unreachable(LocalError):
    """No relay responds at the URL. The message gives the URL and advice."""


class TokenNeeded(Unreachable):
    """The relay shows its metrics to this client only for its status token."""


@dataclass(frozen=True, slots=True)
class Samples:
    """A snapshot of Prometheus metrics.

    Attributes:
        values: each sample's value, by (metric name, labels). Names omit the `_total` suffix, which only some counters
            have.
    """

    values: Mapping[tuple[str, Labels], float] = field(default_factory=dict)

    def total(self, name: str) -> float | None:
        """Return the sum of a metric over all labels, or None if the metric is absent."""
        found = [value for (given, _), value in self.values.items() if given == name]
        return sum(found) if found else None

    def newest(self, name: str, label: str, text: str) -> tuple[float, dict[str, str]] | None:
        """Return the largest value of metric `name`, with its labels, among the samples whose `label` equals `text`.

        For a metric that holds timestamps, this is the newest sample. Returns None if no sample matches.
        """
        found = [
            (value, dict(labels))
            for (given, labels), value in self.values.items()
            if given == name and (label, text) in labels
        ]
        return max(found, key=lambda item: item[0], default=None)

    def by(self, label: str) -> dict[str, dict[str, float]]:
        """Return the metrics as `{value of label: {metric name: sum}}`, summing the samples over all other labels."""
        found: dict[str, dict[str, float]] = {}
        for (name, labels), value in self.values.items():
            for key, text in labels:
                if key == label:
                    row = found.setdefault(text, {})
                    row[name] = row.get(name, 0.0) + value
        return found


def parse_samples(text: str) -> Samples:
    """Parse the Prometheus text format.

    Raises:
        ValueError: `text` is not in that format.
    """
    from prometheus_client.parser import text_string_to_metric_families

    values = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            name = sample.name.removesuffix("_total")
            values[name, tuple(sorted(sample.labels.items()))] = float(sample.value)
    return Samples(values)


def get(url: str, path: str, token: str | None = None) -> tuple[int, bytes]:
    """Send a GET request for `path` to a relay, with its status token if given; return the status code and body.

    Raises:
        Unreachable: the URL is invalid, the request failed, or the response is too large.
    """
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        host = parts.hostname
        port = parts.port
    except ValueError:
        host = None
        port = None
        parts = urlsplit("")
    if parts.scheme not in ("http", "https") or not host:
        raise Unreachable(f"invalid relay address {url!r}: expected http://host:port")
    connection = http.client.HTTPConnection(host, port, timeout=ANSWER_S_MAX)
    if parts.scheme == "https":
        tls = current_trust().tls_for(host, port or http.client.HTTPS_PORT, secure=True) or client_context()
        connection = http.client.HTTPSConnection(host, port, timeout=ANSWER_S_MAX, context=tls)
    headers = {"Authorization": f"Bearer {token}".encode()} if token else {}
    try:
        connection.request("GET", parts.path.rstrip("/") + path, headers=headers)
        response = connection.getresponse()
        body = response.read(ANSWER_BYTES_MAX + 1)
    except PinMismatch:
        raise Unreachable(f"the server at {url} does not have this relay's TLS key: is --data right?") from None
    except (OSError, http.client.HTTPException) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or str(error) or type(error).__name__
        raise Unreachable(f"no relay responds at {url}: {reason}; is it running, and is --url right?") from None
    finally:
        connection.close()
    if len(body) > ANSWER_BYTES_MAX:
        raise Unreachable(f"the response from {url} is too large; check that the URL points to a relay")
    return response.status, body


def get_samples(url: str, token: str | None = None) -> Samples:
    """Fetch and parse a relay's `/metrics`.

    Raises:
        Unreachable: the URL does not serve metrics.
    """
    status, body = get(url, "/metrics", token)
    if status == http.client.UNAUTHORIZED:
        raise TokenNeeded(
            f"{url} requires its token for /metrics: save the output of `rmb-relay status --token` there, and give "
            "that file, or the relay's own token file, as --status-token-file"
        )
    try:
        if status == http.client.OK:
            return parse_samples(body.decode())
    except ValueError:
        status = 0
    why = f"returned {status} for /metrics" if status else "returned invalid metrics"
    raise Unreachable(f"{url} {why}; if the relay runs with --admin-listen, give that address as --admin-url")


def get_json(url: str, path: str) -> tuple[int, dict[str, Any]]:
    """Fetch `path`; return the status code and the JSON object in the body, or an empty dict if there is none.

    Raises:
        Unreachable: the request failed.
    """
    status, body = get(url, path)
    try:
        value = json.loads(body)
    except ValueError:
        value = None
    return status, value if isinstance(value, dict) else {}
