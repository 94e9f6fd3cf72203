"""What `rmb-peer join` tells the user about the site, as JSON or as labelled lines."""

import shlex
from pathlib import Path
from typing import Any

from rmb_peer.commands.joining.enrolment import Enrolment
from rmb_peer.embedded.valkey_socket import url_in
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.runtime.configuration.relay_values import relay_url
from rmb_peer.runtime.configuration.setting_values import listen_address
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.network.address import address_text
from rmb_peer.store.url import is_embedded, is_open_to_all, public_url
from rmb_peer.transport.tickets import Tickets


def summary(file: Path, config: GatewayConfig, relay: str, enrolment: Enrolment) -> dict[str, Any]:
    """Return the output of `--json`, for a site whose configuration `file` holds `config` and that joined `relay`."""
    keep = (config.mnemonic_file, config.relay_ticket_file, config.ca_file, config.status_token_file, file)
    return {
        "twin": enrolment.twin,
        "name": enrolment.name,
        **({} if enrolment.network is None else {"network": enrolment.network, "groups": list(enrolment.groups)}),
        "relay": relay,
        "relays": list(config.relay),
        "registry": list(config.substrate or filter(None, [config.registry])),
        "config": str(file),
        "start": f"rmb-peer --config {shlex.quote(str(file))}",
        "redis": _redis_url(config),
        "status_page": config.http and f"http://{address_text(*listen_address(config.http))}",
        **({"status_token_file": str(config.status_token_file)} if config.status_token_file else {}),
        **({"report_problems": True} if config.reports_problems else {}),
        "allow": list(config.allow),
        "deny": list(config.deny),
        "keep": [str(path) for path in keep if path is not None],
        "notes": list(enrolment.notes),
        "warnings": _warnings(config, relay, enrolment) | dict(enrolment.store_warnings),
    }


def _warnings(config: GatewayConfig, relay: str, enrolment: Enrolment) -> dict[str, str]:
    """Return the ways in which the site is open to strangers, each with its remedy, by a fixed key."""
    found = {}
    risk = "can send as this site and read its messages and short-lived keys"
    if not is_embedded(config.redis):
        if is_open_to_all(config.redis):
            is_checked = "store" not in dict(enrolment.store_warnings)
            fact = "this Redis needs no password, so" if is_checked else "the URL has no password; if Redis accepts it,"
            found["redis"] = (
                f"{fact} every user who can reach it {risk}; set a password, or use a "
                "private Redis: join --private-redis"
            )
    elif config.embedded_port is not None:
        found["redis"] = f"every user of this machine {risk}; to prevent that, run join again with --private-redis"
    is_ticketed = enrolment.network or Tickets(config.relay_ticket_file, config.relay).of(relay_url(relay))
    if not config.allow and not is_ticketed:
        found["callers"] = (
            "the relay asked for no ticket and this site has no `allow` rule, so anyone who can register there may "
            "call every command; set `allow`, or ask the relay's operator for --admission ticket"
        )
    if enrolment.is_registry_public:
        found["registry"] = (
            "anyone who can reach the registry can list its twins and their names; its operator can prevent that "
            "with --admission ticket --registry-read members"
        )
    return found


def lines(found: dict[str, Any], round_trip_s: float) -> dict[str, str]:
    """Return a `summary` as text by label."""
    callers = " ".join(found["allow"]) or "every own site, with any command"
    if found["deny"]:
        callers += f"; except {' '.join(found['deny'])}"
    directory = Path(found["config"]).parent
    keep = ", ".join(path.name if path.parent == directory else str(path) for path in map(Path, found["keep"]))
    fields = {
        "your name": found["name"] or f"none; {'`rmb-relay rename`' if 'network' in found else '--name'} sets one",
        "your network": found.get("network"),
        "your groups": ", ".join(found.get("groups", ())),
        "your twin": str(found["twin"]),
        "relay": f"{found['relay']}; round trip {round_trip_s * 1000:.0f} ms",
        "other relays": ", ".join(url for url in found["relays"] if url != found["relay"]),
        "registry": f"{', '.join(found['registry']) or 'chosen by the relay'}; it is trusted for each twin's key",
        "who may call you": f"{callers}; `allow` in the configuration changes this",
        "your relays see": found.get("report_problems") and "your problems' codes; `report-problems = false` ends this",
        "Redis for programs": found["redis"],
        "connect an app": found["start"].replace("rmb-peer", "rmb-peer app add NAME", 1),
        "status page": found["status_page"],
        "its password is in": found["status_page"] and found.get("status_token_file"),
        "site directory": str(directory),
        "keep a safe copy of": f"{keep}; the mnemonic is your identity and cannot be recovered",
        "note": "; ".join(found["notes"]),
        **{f"warning ({topic})": text for topic, text in found.get("warnings", {}).items()},
        "start your gateway": found["start"],
        "or run it by systemd": found["start"].replace("rmb-peer", "rmb-peer service install", 1),
    }
    return {label: printable(text) for label, text in fields.items() if text}


def _redis_url(config: GatewayConfig) -> str:
    """Return the URL at which programs reach the site's Redis, without a password."""
    if not is_embedded(config.redis):
        return public_url(config.redis)
    return f"redis://localhost:{config.embedded_port}" if config.embedded_port else url_in(config.data)
