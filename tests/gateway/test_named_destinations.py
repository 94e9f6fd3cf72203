"""Site names in `dst`: order, errors, restarts, and `src_name`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from rmb_peer.protocol.twin import Twin
from rmb_peer.queues import keys
from rmb_peer.registry.memory import MemoryRegistry
from rmb_peer.sdk import Answer, Call, Client, UnknownTwin
from rmb_peer.sdk.direct import DirectClient
from tests.support.databases import new_database
from tests.support.gateways import Node, new_identity, request_json, running_node
from tests.support.scripted_relay import scripted_relay
from tests.support.waiting import PATIENCE_S, until

pytestmark = pytest.mark.slow


class SlowNames(MemoryRegistry):
    """A registry that resolves `lisbon` only while `open` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.open, self.asked = asyncio.Event(), asyncio.Event()
        self.open.set()

    async def get_by_name(self, name: str) -> Twin | None:
        if name == "lisbon" and not self.open.is_set():
            self.asked.set()
            await self.open.wait()
        return await super().get_by_name(name)


@asynccontextmanager
async def sites() -> AsyncIterator[tuple[SlowNames, str, Node, Node]]:
    """The registry, the relay's URL, and the sites `ghent` and `lisbon`."""
    registry = SlowNames()
    async with (
        scripted_relay() as relay,
        running_node(registry, [relay.url]) as ghent,
        running_node(registry, [relay.url]) as lisbon,
    ):
        await registry.put_name(ghent.identity.signer, "ghent")
        await registry.put_name(lisbon.identity.signer, "lisbon")
        yield registry, relay.url, ghent, lisbon


async def test_the_first_request_and_its_response_carry_names() -> None:
    async with sites() as (_, _, ghent, lisbon):
        ghent.request(dst="lisbon")
        request = await lisbon.popped("msgbus.test.echo")
        assert (request["src"], request["src_name"]) == (str(ghent.twin.id), "ghent")
        lisbon.respond(request)
        response = await ghent.popped("my-ret")
        assert (response["src"], response["src_name"], response["err"]) == (str(lisbon.twin.id), "lisbon", None)
        await ghent.until_idle()
        assert not ghent.database.outbox


@pytest.mark.ci_rows("rmb.2")
async def test_a_slow_name_keeps_its_order_and_delays_no_other_destination() -> None:
    async with sites() as (registry, url, ghent, lisbon), running_node(registry, [url]) as third:
        registry.open.clear()
        for number in range(40):
            ghent.request("lisbon", third.twin.id, tag=str(number))
        assert [(await third.popped("msgbus.test.echo"))["tag"] for _ in range(40)] == list(map(str, range(40)))
        registry.open.set()
        for number in range(40, 80):
            ghent.request("lisbon", tag=str(number))
        assert [(await lisbon.popped("msgbus.test.echo"))["tag"] for _ in range(80)] == list(map(str, range(80)))
        await ghent.until_idle()
        assert not ghent.database.outbox


async def test_an_unknown_name_is_an_error_for_that_destination_only() -> None:
    async with sites() as (_, _, ghent, lisbon):
        ghent.request("lisboa", "lisbon")
        error = (await ghent.popped("my-ret"))["err"]
        assert error["code"] == 103
        assert "lisboa" in error["message"]
        lisbon.respond(await lisbon.popped("msgbus.test.echo"))
        assert (await ghent.popped("my-ret"))["err"] is None
        ghent.request("Lisbon!")
        assert "site names in lower case" in (await ghent.popped("my-ret"))["err"]["message"]


async def test_a_restart_during_a_lookup_loses_and_repeats_nothing() -> None:
    """A later request is recorded and sent while earlier ones wait, which recovery must not take for their end."""
    database = new_database()
    identity = new_identity()
    async with sites() as (registry, url, ghent, lisbon):
        registry.open.clear()
        database.push(
            keys.LOCAL_REQUESTS,
            request_json("lisbon", "ghent", "nobody", tag="1"),
            request_json("lisbon", tag="2"),
            request_json(ghent.twin.id, tag="3"),
        )
        for run in range(2):
            async with (
                running_node(registry, [url], identity=identity, database=database) as office,
                asyncio.timeout(PATIENCE_S),
            ):
                if run == 0:
                    assert {(await ghent.popped("msgbus.test.echo"))["tag"] for _ in range(2)} == {"1", "3"}
                    assert (await office.popped("my-ret"))["err"]["code"] == 103
                    await registry.asked.wait()
                else:
                    registry.open.set()
                    requests = [await lisbon.popped("msgbus.test.echo") for _ in range(2)]
                    assert [request["tag"] for request in requests] == ["1", "2"]
                    lisbon.respond(requests[0])
                    assert (await office.popped("my-ret"))["src_name"] == "lisbon"
                    await until(lambda: not database.outbox)
        await ghent.until_idle()
        assert ghent.database.pop_oldest("msgbus.test.echo") is None
        assert lisbon.database.pop_oldest("msgbus.test.echo") is None
        assert not database.entries("my-ret")


@pytest.mark.parametrize("direct", [False, True])
async def test_the_sdk_attributes_each_outcome_to_its_name(direct: bool) -> None:
    database = new_database()
    async with sites() as (registry, url, ghent, lisbon), running_node(registry, [url], database=database):
        client = DirectClient(new_identity(), [url], registry=registry, register=True) if direct else None
        async with client or Client(database.url) as caller:
            outcomes = await caller.call_many([Call(["lisbon", ghent.twin.id, "nobody"], "rmb.version")])
    assert {(type(outcome), outcome.twin, outcome.name) for outcome in outcomes} == {
        (Answer, lisbon.twin.id, "lisbon"),
        (Answer, ghent.twin.id, "ghent"),
        (UnknownTwin, None, "nobody"),
    }


async def test_a_request_that_ends_during_its_lookup_is_not_sent() -> None:
    async with sites() as (registry, _, ghent, lisbon):
        registry.open.clear()
        ghent.request("lisbon", tag="cancelled")
        await registry.asked.wait()
        await ghent.queues.forget([one.uid for one in await ghent.queues.overdue(float("inf"), 10)])
        ghent.request("lisbon", tag="wanted")
        registry.open.set()
        assert (await lisbon.popped("msgbus.test.echo"))["tag"] == "wanted"


@pytest.mark.ci_rows("rmb.1")
async def test_a_group_gives_one_outcome_for_each_member() -> None:
    async with sites() as (registry, url, ghent, lisbon):
        absent = [str(twin) for twin in range(9000, 9300)]
        groups = [f"shops=lisbon,{lisbon.twin.id},{ghent.twin.id},nobody,{','.join(absent)}", "none="]
        async with running_node(registry, [url], group=tuple(groups)) as office:
            office.request(dst="@shops", cmd="rmb.version")
            entries = [await office.popped("my-ret") for _ in range(303)]
            assert {(one["dst"], one["expected"]) for one in entries} == {("@shops", 303)}
            codes = {one["member"]: one["err"] and one["err"]["code"] for one in entries}
            assert codes == {"lisbon": None, "ghent": None} | dict.fromkeys(["nobody", *absent], 103)
            for group, more, code in (("@none", {}, 103), ("@shop", {}, 103), ("@shops", {"stream": True}, 400)):
                office.request(dst=group, **more)
                entry = await office.popped("my-ret")
                assert (entry["dst"], entry["expected"], entry["err"]["code"]) == (group, 1, code)
            await office.until_idle()
            assert not office.database.outbox


async def test_a_restart_keeps_the_members_of_a_request() -> None:
    """The records of the first members are gone by then, and the group has other members."""
    database = new_database()
    identity, absent = new_identity(), ",".join(map(str, range(9000, 9020)))
    async with sites() as (registry, url, ghent, lisbon):
        registry.open.clear()
        database.push(keys.LOCAL_REQUESTS, request_json("@shops"))
        for run, group in enumerate((f"shops={absent},lisbon", "shops=ghent")):
            async with (
                running_node(registry, [url], identity=identity, database=database, group=(group,)) as office,
                asyncio.timeout(PATIENCE_S),
            ):
                if run == 0:
                    for _ in range(20):
                        await office.popped("my-ret")
                else:
                    registry.open.set()
                    lisbon.respond(await lisbon.popped("msgbus.test.echo"))
                    entry = await office.popped("my-ret")
                    assert (entry["member"], entry["expected"], entry["err"]) == ("lisbon", 21, None)
                    await until(lambda: not database.outbox)
        assert ghent.database.pop_oldest("msgbus.test.echo") is None
        assert not database.entries("my-ret")


async def test_a_timeout_names_its_destination_as_it_was_written() -> None:
    async with sites() as (_, _, ghent, lisbon):
        ghent.request("lisbon", lisbon.twin.id, ghent.twin.id, exp=1)
        assert {(await ghent.popped("my-ret"))["dst"] for _ in range(3)} == {"lisbon", lisbon.twin.id, ghent.twin.id}


async def test_large_json_goes_to_each_twin_and_back() -> None:
    value = [{"dat": "x" * 100, "json": number} for number in range(3000)]
    async with sites() as (_, _, ghent, lisbon):
        ghent.request(lisbon.twin.id, ghent.twin.id, ver=..., dat=..., json=value)
        first, second = await lisbon.popped("msgbus.test.echo"), await ghent.popped("msgbus.test.echo")
        assert first["json"] == second["json"] == value
        assert first["ref"] != second["ref"], "a relay's error names only the uid"
        lisbon.respond(first, ver=..., dat=..., json=value)
        ghent.respond(second, b"7", json=value)  # it reuses the request's object
        entries = [await ghent.popped("my-ret") for _ in range(2)]
        assert {one["dst"]: one["json"] for one in entries} == {lisbon.twin.id: value, ghent.twin.id: 7}


async def test_errors_have_no_dst_for_the_long_form_with_twin_ids() -> None:
    async with sites() as (_, _, ghent, _):
        for fault in ({}, {"cmd": ""}, {"now": 1}, {"tag": []}):
            for site, form, label in ((4711, {}, None), (4711, {"dat": ..., "json": 1}, 4711), ("faro", {}, "faro")):
                ghent.request(site, **fault, **form)
                assert (await ghent.popped("my-ret")).get("dst") == label, (fault, form)


async def test_a_request_to_a_member_does_not_overtake_the_first_to_its_group() -> None:
    async with (
        sites() as (registry, url, ghent, _),
        running_node(registry, [url], group=("shops=lisbon,ghent",)) as office,
    ):
        for tag, site in zip("1234", ("@shops", ghent.twin.id) * 2, strict=True):
            office.request(site, tag=tag)
        assert [(await ghent.popped("msgbus.test.echo"))["tag"] for _ in range(4)] == list("1234")


async def test_requests_by_id_and_group_do_not_overtake_a_slow_name() -> None:
    async with (
        sites() as (registry, url, ghent, lisbon),
        running_node(registry, [url], group=(f"shops={lisbon.twin.id}",)) as office,
    ):
        registry.open.clear()
        forms = [["lisbon"], [lisbon.twin.id], ["@shops"], [ghent.twin.id, lisbon.twin.id]] * 2
        for number, form in enumerate(forms):
            office.request(*form, tag=str(number))
        assert [(await ghent.popped("msgbus.test.echo"))["tag"] for _ in range(2)] == ["3", "7"]
        registry.open.set()
        assert [(await lisbon.popped("msgbus.test.echo"))["tag"] for _ in forms] == list("01234567")
        await office.until_idle()
        assert not office.database.outbox
