"""Parsing and formatting of `host:port` listen addresses."""

import re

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
