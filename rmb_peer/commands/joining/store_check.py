"""The checks of an external Redis that `rmb-peer join` runs before it registers or writes anything."""

import asyncio
from functools import partial

from rmb_peer.commands.joining.directory import SiteDirectory
from rmb_peer.commands.joining.enrolment import opened
from rmb_peer.gateway.identity.database_owner import OWN_DATABASE, read_owner
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.store.connection import ANSWER_S_MAX
from rmb_peer.store.errors import StoreCause, reason_of, store_cause
from rmb_peer.store.url import is_embedded, public_url


async def check_store(site: SiteDirectory, take_over: bool) -> dict[str, str]:
    """Return `doctor`'s warnings about the site's Redis, by topic. That Redis need not be running yet.

    Raises:
        BadRequest: the Redis is new to this site, and is unsuitable or belongs to another site.
        LocalError: the registry cannot say whose key the site has.
    """
    if is_embedded(site.config.redis):
        return {}
    return await _check_external(site, take_over)


async def _check_external(site: SiteDirectory, take_over: bool) -> dict[str, str]:
    from redis.exceptions import RedisError

    from rmb_peer.commands.diagnostics.store import examine_server
    from rmb_peer.store.library import open_synchronous_redis
    from rmb_peer.store.server import blocking_server

    config = site.config
    shown = public_url(config.redis)
    owner = None
    try:
        with open_synchronous_redis(config.redis, answer_s_max=ANSWER_S_MAX) as redis:
            if site.before is None or site.before.redis != config.redis:
                if (unfit := (await asyncio.to_thread(blocking_server, redis)).unfit_for_gateway) is not None:
                    raise BadRequest(f"cannot use Redis at {shown}: {unfit}")
                owner = await read_owner(partial(asyncio.to_thread, redis.execute_command))
            registry = partial(opened, site, config.registry_urls, config.relay)
            if owner and not take_over and (other := await owner.unless_own(config, site.identity.account, registry)):
                raise BadRequest(
                    f"the Redis database {shown} belongs to {other}. Nothing was changed. {OWN_DATABASE}. If this "
                    "machine replaces that site, give its mnemonic with --mnemonic-file. If that site is no longer "
                    "used, add --take-over"
                )
            findings = await asyncio.to_thread(lambda: list(examine_server(redis, shown, config.stated_memory)))
    except (RedisError, ValueError) as error:
        reason = reason_of(error) if isinstance(error, RedisError) else error
        if store_cause(error) is StoreCause.NO_DATABASE:
            raise BadRequest(f"Redis has no database {shown}: it has fewer, or is in cluster mode") from None
        return {"store": f"{shown} could not be checked ({reason}); start or correct it, then run `rmb-peer doctor`"}
    return {one.what: f"Redis: {one.text}; {one.advice}" for one in findings if one.result != "ok"}
