"""Selection of the gateway's Redis for a local program: from arguments, variables or a site directory."""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Self
from urllib.parse import unquote, urlsplit

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.database.redis_url import REDIS_DEFAULT, REDIS_VARIABLE
from rmb_peer.runtime.configuration.setting_values import file_path, plain, variable
from rmb_peer.runtime.configuration.site_files import named_config, nearby_config, read_config_file, with_service_data
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.store.replica_setting import REPLICAS_VARIABLE, has_replicas, read_replicas, with_replicas
from rmb_peer.store.url import DATA_DEFAULT, embedded_port, is_embedded, normal_url


class EmbeddedUrl(str):
    """The URL of a Redis that a gateway starts itself.

    Attributes:
        data: its data directory.
    """

    __slots__ = ("data",)
    data: Path

    @classmethod
    def of(cls, setting: str, data: Path) -> Self:
        """Return the URL for a `redis` setting such as `embedded:6400`.

        The socket in a site's data directory is preferred, because the port may belong to another site's Redis.

        Raises:
            ValueError: the port is invalid, or another user could have put the socket there.
        """
        from rmb_peer.embedded.valkey_socket import checked_url_in, url_in

        port = embedded_port(setting)
        socket_url = url_in(data)
        socket = Path(unquote(socket_url.removeprefix("unix://")))
        is_closed = os.path.lexists(data) and not os.access(data, os.X_OK)
        is_reachable = os.access(socket, os.W_OK) or (socket.parent == data.resolve() and not is_closed)
        uses_socket = not port or (data.is_absolute() and is_reachable)
        url = cls(checked_url_in(data) if uses_socket else f"redis://127.0.0.1:{port}")
        url.data = data
        return url


class GuessedUrl(str):
    """The default URL, for a program to which no argument, variable or site has given one.

    Attributes:
        is_checked: `warn_if_unused` has seen it.
    """

    is_checked = False

    @property
    def address(self) -> tuple[str, int]:
        """The host and the port."""
        parts = urlsplit(self)
        return str(parts.hostname), int(parts.port or 0)


def site_redis(redis_url: str | None = None, config: str | Path | None = None, replicas: int | None = None) -> str:
    """Return the URL of the gateway's Redis; an `EmbeddedUrl` if the gateway starts that Redis itself.

    The first of these decides: `redis_url`, `RMB_REDIS`, `config`, `RMB_CONFIG`, a site directory at or in the working
    directory, redis://localhost:6379. The URL's parameter `replicas` is set from the first of `replicas`, `redis_url`,
    `RMB_REDIS_REPLICAS` and, for the site's own Redis, the site's `redis-replicas`.

    Raises:
        ValueError: the configuration cannot be used.
    """
    return redis_and_site(redis_url, config, replicas)[0]


def redis_and_site(redis_url: str | None, config: str | Path | None, replicas: int | None) -> tuple[str, Path | None]:
    """Return the result of `site_redis`, and the site's configuration file if that has decided it."""
    given = redis_url or (None if config and repeats_config_variable() else variable(REDIS_VARIABLE))
    if replicas is None and not has_replicas(redis_url or ""):
        replicas = _replicas_of_environment()
    if given and not is_embedded(given) and not config:
        return with_replicas(given, replicas), None
    return _select(given, config, replicas)


def configured_redis(site: Path) -> str | None:
    """Return the URL of the Redis that a site's file names, whatever `RMB_REDIS` says; `None` if it names none.

    Raises:
        ValueError, BadRequest: the configuration cannot be used.
    """
    return _select(None, site, _replicas_of_environment())[0] if read_config_file(site).get("redis") else None


def repeats_config_variable() -> bool:
    """Return whether `RMB_REDIS` only repeats the Redis of the site in `RMB_CONFIG`, as after `rmb-peer exec`.

    A site that is named explicitly then wins over both.
    """
    with suppress(ValueError, BadRequest):  # the variable decides, as it does without a site
        if (given := variable(REDIS_VARIABLE)) and (site := named_config()):
            return normal_url(_select(None, site, _replicas_of_environment())[0]) == given
    return False


def _replicas_of_environment() -> int | None:
    text = variable(REPLICAS_VARIABLE)
    return None if text is None else read_replicas(text)


def _select(given: str | None, config: str | Path | None, replicas: int | None) -> tuple[str, Path | None]:
    try:
        named = named_config(config)
        path = named or nearby_config()
        settings = {} if path is None else with_service_data(read_config_file(path), path, DATA_DEFAULT, redis=given)
    except BadRequest as error:
        raise ValueError(without_wire_prefix(str(error))) from None
    own = _text(settings, "redis", path)
    setting = given or own or REDIS_DEFAULT
    stated = settings.get("redis-replicas", settings.get("redis_replicas", ""))
    if replicas is None and stated != "" and given in (None, own):
        replicas = read_replicas(stated)
    setting = with_replicas(setting, replicas)
    source = None if given else path
    if not is_embedded(setting):
        return setting if given or path else GuessedUrl(setting), source
    is_site = named or not given or (given == own and not os.path.lexists(DATA_DEFAULT))
    data = _text(settings, "data", path) if is_site else None
    return EmbeddedUrl.of(setting, DATA_DEFAULT if data is None else file_path(data)), source


def _text(settings: Mapping[str, Any], name: str, path: Path | None) -> str | None:
    value = settings.get(name)
    if value is not None and not isinstance(value, str):
        raise ValueError(f"{path}: {name} must be a string")
    return None if value is None else plain(value)
