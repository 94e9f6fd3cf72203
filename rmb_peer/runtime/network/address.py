"""Parsing and formatting of `host:port` addresses."""

import re
from contextlib import suppress
from ipaddress import ip_address

PUBLIC_ADDRESS_FORM = "an IP:PORT that other sites can reach, such as 203.0.113.7:4711"

_ADDRESS = re.compile(r"([^\s:\[\]]*|\[[^\s\[\]]*\]):([0-9]+)")
_PORT_MAX = 65_535


def parse_address(text: str) -> tuple[str, int]:
    """Parse `host:port` or `[IPv6]:port` into host and port. `:port` gives an empty host; `*` gives `::`.

    Raises:
        ValueError: the address has neither form.
    """
    match = _ADDRESS.fullmatch(text)
    if match is None or int(match[2]) > _PORT_MAX:
        raise ValueError(f"invalid address {text!r}: expected host:port or [IPv6]:port, for example [::]:8080")
    return "::" if match[1] == "*" else match[1].strip("[]"), int(match[2])


def address_text(host: str, port: int) -> str:
    """Format an address as `host:port`, or `[host]:port` for IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def public_address(text: str) -> str:
    """Validate an `IP:PORT` that other hosts are to dial, and return it in normalized form.

    Raises:
        ValueError: it has another form, or other hosts cannot dial it.
    """
    with suppress(ValueError):
        host, port = parse_address(text)
        ip = ip_address(host)
        if port and not (ip.is_unspecified or ip.is_loopback or ip.is_multicast or ip.is_link_local or "%" in host):
            return address_text(str(ip), port)
    raise ValueError(f"expected {PUBLIC_ADDRESS_FORM}")


def default_listen(public: str | None) -> str:
    """Return the listen address with the port of the address `public`, or with any free port if there is none."""
    return address_text("", parse_address(public)[1] if public else 0)
