"""The reader of a bridge's configuration file, shared by `rmb-peer bridge`, `check-config` and `doctor`."""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting, Fields, key_of
from rmb_peer.bridges.configuration.named_settings import NamedSettings, with_ids
from rmb_peer.bridges.configuration.rules import Rules
from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.commands.run import from_environment
from rmb_peer.commands.shared.application_url import drop_application_url
from rmb_peer.commands.shared.secret import read_secret
from rmb_peer.gateway.configuration.config import access_rules
from rmb_peer.gateway.configuration.settings import read_groups, read_site_names
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.groups import Groups, is_in_network
from rmb_peer.protocol.identity import Identity
from rmb_peer.protocol.site_names import IdOf, is_site_name
from rmb_peer.registry.live_groups import groups_without_pins
from rmb_peer.runtime.configuration.retired import migrated
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import with_resolved_paths, with_service_data
from rmb_peer.runtime.files.directory_owner import reading_settings
from rmb_peer.runtime.processes.installed_units import BRIDGE
from rmb_peer.store.url import DATA_DEFAULT

_OF_GATEWAY = ("metered", "data", "redis_replicas")
_OF_BRIDGE = ("http", "direct_listen", "direct_address", "iroh_relay", "relay_bytes", "compression", "standby")


class BridgeFile:
    """A bridge's settings: the file, overridden by variables and flags. Each call reads the file again.

    The methods raise `BadSetting` if the file is unreadable or invalid.

    Attributes:
        named: returns the settings, and looks up the site names in them.
    """

    def __init__(self, path: Path, flags: Mapping[str, Any] | None = None) -> None:
        """Create the reader. `flags` are the parsed arguments of `rmb-peer bridge`, by name."""
        drop_application_url(path)
        self._path = path
        self._flags = {name: value for name, value in (flags or {}).items() if value is not None and value is not False}
        self._live = groups_without_pins(lambda name: self.named.name_changed(name))
        self.named = NamedSettings(self._parse, self.local_names, self.identity, groups=self._groups)

    def local_names(self) -> dict[str, int]:
        """Return the table `[names]`."""
        try:
            return read_site_names(_by_key(self._values()).get("names", ()))
        except (TypeError, ValueError):
            raise BadSetting("names: expected site names with one twin id each, such as lisbon = 7") from None

    def own_name(self) -> str | None:
        """Return the setting `name`, if it is a site name."""
        name = self._values().get("name")
        return name if is_site_name(name) else None

    def identity(self) -> Identity:
        """Load the bridge's identity.

        Raises:
            BadSecret: the secret is missing or invalid.
        """
        file = Fields(self._values())
        mnemonic = self._flags.get("mnemonic")
        key_type = file.text("key-type", "sr25519").lower()
        path = self._flags.get("mnemonic_file") or (file.path("mnemonic-file") if mnemonic is None else None)
        return Identity.from_secret(read_secret(mnemonic, path), key_type, os.urandom)  # type: ignore[arg-type] # checked there

    def _read(self) -> dict[str, Any]:
        try:
            with reading_settings():
                values = with_resolved_paths(migrated(read_toml(self._path)), self._path)
                return with_service_data(values, self._path, DATA_DEFAULT, BRIDGE)
        except OSError as error:
            raise BadSetting(f"cannot read {self._path}: {error.strerror}") from None
        except BadRequest as error:
            raise BadSetting(str(error)) from None
        except ValueError as error:
            raise BadSetting(f"{self._path} {error}") from None

    def _values(self) -> dict[str, Any]:
        read = self._read()
        flags = self._flags
        shared = {name: flags[name] for name in _OF_GATEWAY if flags.get(name, "") != ""}
        own = {name.replace("_", "-"): flags[name] for name in _OF_BRIDGE if name in flags}
        return read | from_environment() | shared | {"bridge": {**Fields(read).table("bridge").values, **own}}

    def _parse(self, id_of: IdOf) -> BridgeSettings:
        given = self._values()
        groups = self._groups_in(given)
        try:
            lists = access_rules(_by_key(given), parsed=groups)
        except BadRequest as error:
            raise BadSetting(str(error)) from None
        ids = {name: id_of(name) for access in lists if access for name in access.site_names}
        holders = {name: self.named.holders(name) for name in ids}
        allow, deny = (access and access.resolved_by(ids.get, holders_of=holders.__getitem__) for access in lists)
        deny = deny and deny.with_listed_guests(self._live.listed_guests)
        table = with_ids(given["bridge"], id_of, groups=groups, earlier_id=self.named.earlier_id_or_placeholder)
        return replace(
            toml_settings.read(given | {"bridge": table}),
            rules=Rules(allow, deny, groups, self._live),
            configured_data=Path(str((self._read() | from_environment()).get("data", DATA_DEFAULT))),
        )

    def _groups(self) -> Groups:
        return self._groups_in(self._values())

    def _groups_in(self, values: Mapping[str, Any]) -> Groups:
        live = self._live.set_of if is_in_network(_by_key(values).get("registry")) else None
        try:
            return Groups(read_groups(_by_key(values).get("group", ())), live=live)
        except BadRequest as error:
            raise BadSetting(str(error)) from None
        except TypeError:
            raise BadSetting("group: expected a table of groups, such as friends = [7, 8]") from None


def _by_key(values: Mapping[str, Any]) -> dict[str, Any]:
    return {key_of(name): value for name, value in values.items()}
