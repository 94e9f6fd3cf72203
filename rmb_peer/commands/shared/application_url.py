"""Keeps an application's URL in `RMB_REDIS` from stopping the gateway and the commands that administer a site."""

import os
import re
from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.queues.database.redis_url import REDIS_VARIABLE
from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.configuration.site_files import named_config, nearby_config
from rmb_peer.sdk.site_redis import EmbeddedUrl, configured_redis, repeats_config_variable
from rmb_peer.store.url import APP_USER_PREFIX

_LOGIN = re.compile(rf"[\w+]+://{APP_USER_PREFIX}[\w.-]+:[0-9a-f]{{48}}@")
"""The start of a URL from `rmb-peer app add`. The password's form tells it from an operator's own user `app-…`."""


def drop_application_url(config: str | Path | None) -> None:
    """Unset `RMB_REDIS` in this process if it is meant for an application, and the selected site names its own Redis.

    That is a login, which lacks the gateway's rights, or the socket of the site's embedded Redis, from `rmb-peer exec`:
    the gateway would wait for that server instead of starting it. If `config` names a site, so is any URL from `exec`.
    """
    given = variable(REDIS_VARIABLE) or ""
    if config and repeats_config_variable():
        del os.environ[REDIS_VARIABLE]
        return
    is_login = _LOGIN.match(given) is not None
    if not is_login and not given.startswith("unix://"):
        return
    with suppress(ValueError, BadRequest):  # the command reports an unusable file
        site = named_config(config) or nearby_config()
        own = site and configured_redis(site)
        if own and (is_login or (isinstance(own, EmbeddedUrl) and own == given)):
            del os.environ[REDIS_VARIABLE]
