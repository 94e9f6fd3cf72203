"""NATS names (spec remaphore 7, 17): subjects, server URLs, and key-value buckets and keys."""

import hashlib
import re
from urllib.parse import urlsplit

from rmb_peer.remaphore.core.text import quote, trim
from rmb_peer.remaphore.core.wire import Message, message_hash

KEPT = "kept"
LOCKS = "locks"
"""The purposes of the two buckets."""

_BUCKET = re.compile(r"[A-Za-z0-9_-]{1,64}")
_KEPT_HASH_CHARS = 32  # 128 bits of the hash: enough to prevent collisions


class BadSubject(ValueError):
    """A NATS subject is invalid. The error text is the one that a NATS client library gives."""


class BadServer(ValueError):
    """A `server` setting is not a valid NATS URL."""


def subject(root: str, suffix: str) -> str:
    """Return the NATS subject on which remaphore messages are published: `<root>.<suffix>`.

    `root` is the configured subject prefix. `suffix` is the value of the flag `-S`; if it is empty, `all` is used.
    """
    return f"{root}.{suffix or 'all'}"


def reply_subject(root: str, encoded: bytes) -> str:
    """Return the NATS subject for the replies to the request with the wire bytes `encoded`.

    It is `<root>.<hash of the request>`, where `root` is the configured subject prefix.
    """
    return f"{root}.{message_hash(encoded)}"


def check_subject(name: str, wildcards: bool) -> str:
    """Validate a NATS subject and return it.

    Args:
        name: the complete subject.
        wildcards: whether `*` and `>` are allowed, as they are when receiving.

    Raises:
        BadSubject: it has whitespace, control characters, empty tokens, or misplaced or forbidden wildcards.
    """
    tokens = name.split(".")
    bad = any(not token or not token.isprintable() or " " in token for token in tokens)
    bad = bad or any(ord(character) in range(0xD800, 0xE000) for character in name)  # not UTF-8
    bad = bad or ">" in tokens[:-1] or (not wildcards and any(token in ("*", ">") for token in tokens))
    if bad:
        raise BadSubject("nats: invalid subject")
    return name


def server_urls(values: tuple[str, ...]) -> list[str]:
    """Split the comma-separated values of the `server` setting into NATS URLs, adding the default scheme and port.

    Raises:
        BadServer: a URL is invalid; the message omits its password.
    """
    return [_server_url(entry) for entry in map(trim, ",".join(values).split(",")) if entry]


def _server_url(entry: str) -> str:
    url = entry if "://" in entry else f"nats://{entry}"
    try:
        parts = urlsplit(url)
        port = parts.port
        host = parts.hostname
    except ValueError as error:
        raise BadServer(f"parse {quote(redacted(url))}: {_without_secret(str(error), url)}") from None
    if parts.scheme not in ("nats", "tls", "ws", "wss"):
        raise BadServer(f"parse {quote(redacted(url))}: unknown scheme {quote(parts.scheme)}")
    if not host:
        raise BadServer(f"parse {quote(redacted(url))}: no host")
    if port is None and parts.scheme in ("nats", "tls"):
        return parts._replace(netloc=f"{parts.netloc.rstrip(':')}:4222").geturl()
    return url


def redacted(url: str) -> str:
    """Return the URL without its user, password or token."""
    scheme, separator, rest = url.partition("://")
    authority, slash, path = rest.partition("/")
    return f"{scheme}{separator}{authority.rpartition('@')[2]}{slash}{path}"


def _without_secret(text: str, url: str) -> str:
    return "no address" if "@" in url else text


def bucket(root: str, purpose: str) -> str:
    """Return the name of the JetStream key-value bucket for one `purpose`: locks or stored messages.

    `root` is the configured prefix of all NATS subjects. Different prefixes never share a bucket.
    """
    if _BUCKET.fullmatch(root):
        return f"remaphore-{root}-{purpose}"
    plain = re.sub(r"[^A-Za-z0-9]", "_", root)[:32]
    return f"remaphore-{plain}-{hashlib.sha256(root.encode('utf-8', 'surrogateescape')).hexdigest()[:16]}-{purpose}"


def kept_key(on_subject: str, message: Message, encoded: bytes) -> str:
    """Return the JetStream key-value key under which a message sent with `--durable` is stored for late receivers.

    It is made of the hashes of the message's subject, uuid and bytes.
    """
    uuid = hashlib.sha256(message.uuid).hexdigest()[:_KEPT_HASH_CHARS]
    return f"m.{_token(on_subject)}.{uuid}.{message_hash(encoded)[:_KEPT_HASH_CHARS]}"


def kept_filter(on_subject: str, uuid: bytes) -> str:
    """Return the key pattern with which a receiver watches the JetStream bucket for messages stored with `--durable`.

    Args:
        on_subject: the NATS subject that the receiver subscribes to; with a wildcard, all subjects match.
        uuid: the label that the messages must carry in their uuid field (`-u`); empty matches any.
    """
    token = "*" if {"*", ">"} & set(on_subject.split(".")) else _token(on_subject)
    return f"m.{token}.{hashlib.sha256(uuid).hexdigest()[:_KEPT_HASH_CHARS] if uuid else '*'}.*"


def claim_key(scope: bytes, encoded: bytes) -> str:
    """Return the JetStream key-value key that marks a stored (`--durable`) message as taken by one receiver.

    The mark keeps that receiver from handling the message twice. `scope` identifies the receiver, and `encoded` is the
    message's wire bytes.
    """
    return f"c.{hashlib.sha256(scope).hexdigest()[:_KEPT_HASH_CHARS]}.{message_hash(encoded)[:_KEPT_HASH_CHARS]}"


def lock_key(name: str) -> str:
    """Return the JetStream key-value key for a lock: `n.<name>`, or `h.<SHA-256 of name>` if the name is long or has
    special characters.
    """
    if re.fullmatch(r"[A-Za-z0-9_-]{1,128}", name):
        return f"n.{name}"
    return f"h.{hashlib.sha256(name.encode('utf-8', 'surrogateescape')).hexdigest()}"


def _token(on_subject: str) -> str:
    return hashlib.sha256(on_subject.encode()).hexdigest()[:16]
