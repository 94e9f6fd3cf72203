"""Two bridges carry KV buckets, object stores and work queues, as NATS users with only the documented permissions."""

import asyncio
import json
import re
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import nats
import pytest
from nats.js.errors import NoKeysError

from rmb_peer.bridges.configuration.settings import BridgeSettings, SubscriptionSettings
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.messages import subscriber as subscriber_module
from rmb_peer.bridges.nats.connection import NatsUnavailable
from rmb_peer.bridges.nats.cursor import Cursor
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.nats.pulls import StreamGone
from tests.support.bridge_programs import running
from tests.support.nats import connected, make_stream, nats_server
from tests.support.ports import server_port
from tests.support.relay_process import RelayProcess
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs/guides/nats-bridge-sources.md"
KV = {"max_msgs_per_subject": 5, "allow_rollup_hdrs": True, "allow_msg_ttl": True, "subject_delete_marker_ttl": 10**9}


def documented_user(roles, stream, subject, api):
    """Return the user `bridge` with the permissions that the manual lists for these roles."""
    rows = re.findall(r"^\| `(\$JS\.\S+|SUBJECT)` \| (.+) \|$", PAGE.read_text(), re.MULTILINE)
    if api != "$JS.API" and subject.startswith("$KV."):
        subject = f"{api}.{subject}"
    allowed = [
        re.sub(r"STREAM(?=\.\*$|$)", stream, name).replace("$JS.API", api).replace("SUBJECT", subject)
        for name, needed_by in rows
        if roles & set(needed_by.partition(":")[0].split(", "))
    ]
    advisories = re.findall(r"`(\$JS\.EVENT\.\S+)`", PAGE.read_text()) if "subscriber" in roles else []
    permissions = {"publish": allowed, "subscribe": ["_INBOX_bridge.>", *advisories]}
    return json.dumps({"user": "bridge", "password": "p", "permissions": permissions})


def account(*users):
    return f"accounts {{ A {{ jetstream: enabled, users: [{', '.join(['{user: admin, password: p}', *users])}] }} }}\n"


async def start_side(stack, folder, roles, stream, subject, behind_leaf):
    """Return the admin's connections to the server with the stream, and the login of the bridge."""
    user = documented_user(roles, stream, subject, "$JS.hub.API" if behind_leaf else "$JS.API")
    port = server_port()
    settings = account(user) + f"leafnodes {{ host: 127.0.0.1, port: {port} }}"
    entrance = hub = await stack.enter_async_context(nats_server(folder / "hub", settings, domain="hub"))
    if behind_leaf:
        remote = f'leafnodes {{ remotes: [{{ url: "nats://admin:p@127.0.0.1:{port}", account: A }}] }}'
        entrance = await stack.enter_async_context(nats_server(folder / "leaf", account(user) + remote, domain="leaf"))
    domain = "hub" if behind_leaf else None
    client = await nats.connect(hub.url, user="admin", password="p", allow_reconnect=False)
    stack.push_async_callback(client.close)
    admin = await stack.enter_async_context(connected(NatsLogin((entrance.url,), "admin", "p", domain=domain)))

    async def is_linked():
        try:
            return bool(await admin.api("INFO"))
        except NatsUnavailable:
            return False

    await until(is_linked, equals=True)

    async def subjects():
        return (await admin.api(f"STREAM.INFO.{stream}", {"subjects_filter": ">"}))["state"].get("subjects", {})

    login = NatsLogin((entrance.url,), "bridge", "p", domain=domain, inbox_prefix="_INBOX_bridge")
    return SimpleNamespace(admin=admin, js=client.jetstream(), subjects=subjects, login=login, hub=hub)


@asynccontextmanager
async def bridged(folder, stream, subject, origin, target, *, durable=False, behind_leaf=False):
    """Yield both sides with a running publisher, and a function that starts the subscriber."""
    async with AsyncExitStack() as stack:
        relay = await RelayProcess.start(folder / "relay")
        stack.push_async_callback(relay.end)
        publisher = {"publisher", "publisher with `durable`"} if durable else {"publisher"}
        subscriber = {"subscriber", "subscriber of an object store"} if stream.startswith("OBJ_") else {"subscriber"}
        there = await start_side(stack, folder / "there", publisher, stream, subject, behind_leaf)
        here = await start_side(stack, folder / "here", subscriber, stream, subject, behind_leaf)
        await make_stream(there.admin, stream, subject, **origin)
        await make_stream(here.admin, stream, subject, **target)
        common = {"relays": (relay.url,), "register": True}
        publication = Publication(subject, stream, frozenset({2}), durable=durable)
        offers = BridgeSettings(nats=there.login, data=folder / "1", publish=(publication,), **common)
        there.bridge = await stack.enter_async_context(running(offers, 1))

        async def is_ready():
            status = there.bridge.status()
            return status["relay"] and [one["last_error"] for one in status["published"]]

        await until(is_ready, equals=[""])
        wanted = SubscriptionSettings(subject, stream, twin=1)
        wants = BridgeSettings(nats=here.login, data=folder / "2", subscribe=(wanted,), **common)
        yield there, here, lambda: running(wants, 2)
    assert not [log for log in folder.glob("*/*/*.log") if "Violation" in log.read_text()]


@pytest.mark.release
async def test_a_kv_bucket_behind_leaf_nodes(tmp_path):
    async with bridged(tmp_path, "KV_b", "$KV.b.>", KV, KV, behind_leaf=True) as (there, here, subscriber):
        origin, copy = [await side.js.key_value("b") for side in (there, here)]
        for key in ("purged", "purged", "deleted", "stays"):
            await origin.put(key, b"secret")
        async with subscriber():
            await until(here.subjects, equals={"$KV.b.purged": 2, "$KV.b.deleted": 1, "$KV.b.stays": 1})
        async with subscriber():
            await copy.put("local", b"")
            await origin.purge("purged")
            await origin.delete("deleted")
            await until(here.subjects, equals=await there.subjects() | {"$KV.b.local": 1})

            async def keys():
                with suppress(NoKeysError):  # the client also raises it if the keys are still on their way to it
                    return set(await copy.keys()) - {"all"}

            await until(keys, equals={"local", "stays"})
            await there.js.publish("$KV.b.all", b"", headers={"Nats-Rollup": "all"})
            await there.js.publish("$KV.b.session", b"token", headers={"Nats-TTL": "1s"})

            await origin.put("last", b"")
            await until(keys, equals={"local", "stays", "last"})
            await there.js.publish("$KV.b.last", b"", headers={"Nats-Marker-Reason": "MaxAge", "Nats-Rollup": "sub"})
            await until(keys, equals={"local", "stays"})


@pytest.mark.release
async def test_replaced_and_deleted_objects_free_their_chunks(tmp_path):
    config = {"allow_rollup_hdrs": True}
    async with bridged(tmp_path, "OBJ_b", "$O.b.>", config, config) as (there, here, subscriber), subscriber():
        origin, copy = [await side.js.object_store("b") for side in (there, here)]

        async def version():
            return (await copy.get_info("a")).nuid

        for content in (b"1" * 300_000, b"2" * 200_000):
            info = await origin.put("a", content)
            await until(here.subjects, equals=await there.subjects())
            await until(version, equals=info.nuid)  # the old chunks are purged just before the new metadata is stored
            assert (await copy.get("a")).data == content
        await origin.delete("a")
        await until(here.subjects, equals={"$O.b.M.YQ==": 1})


@pytest.mark.parametrize("behind_leaf", [False, True])
async def test_a_durable_publication_holds_messages_until_they_are_stored(tmp_path, behind_leaf, monkeypatch):
    monkeypatch.setattr(subscriber_module, "WAIT_S", 0.5)
    origin, full = {"retention": "interest", "allow_direct": behind_leaf}, {"max_msgs": 3, "discard": "new"}
    setup = bridged(tmp_path, "S", "s.>", origin, full, durable=True, behind_leaf=behind_leaf)
    async with setup as (there, here, subscriber):
        for number in range(5):
            await there.js.publish(f"s.{number}", bytes(850_000 if number == 1 else 0))
        async with subscriber():
            await until(there.subjects, equals={"s.3": 1, "s.4": 1})
            await here.admin.api("STREAM.UPDATE.S", {"name": "S", "subjects": ["s.>"]})
            await until(here.subjects, equals={f"s.{number}": 1 for number in range(5)})
            await until(there.subjects, equals={})


async def test_a_cursor_behind_a_leaf_node_notices_that_the_hub_restarted(tmp_path):
    async with AsyncExitStack() as stack:
        side = await start_side(stack, tmp_path, {"publisher"}, "S", "s", behind_leaf=True)
        await make_stream(side.admin, "S", "s")
        cursor = Cursor(side.admin, "S", (), 0)
        await cursor.open()
        reading = asyncio.create_task(cursor.read(1, 10 * PATIENCE_S))
        await side.hub.restart()
        with pytest.raises(StreamGone):
            await asyncio.wait_for(reading, PATIENCE_S)
