"""Which sites have trouble, since when, and how `rmb-relay sites` lists them."""

import json

import pytest

from relay.directory import contacts
from relay.directory.contacts import ContactBook, read_since
from rmb_peer.protocol.problem_reports import END
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import sign_twin
from tests.support.named_network import named_relay
from tests.support.services import emptied
from tests.support.waiting import until


async def test_a_problem_keeps_its_time_in_any_process_until_a_report_lacks_it(store_of_worker):
    async with emptied(store_of_worker) as redis:

        async def report(now_s, *codes):
            book = ContactBook(redis, lambda: now_s)
            for payload in (*(f"problem {code} error".encode() for code in codes), END):
                book.reports.on_pong(7, object, payload)
            await book.write()
            return (await read_since(redis, [7]))[7]

        assert await report(100, "a") == {"a": 100}
        assert await report(5000, "a", "b") == {"a": 100, "b": 5000}
        assert await report(6000) == {}
        assert await report(7000, "a") == {"a": 7000}


@pytest.mark.slow
async def test_the_command_lists_only_sites_with_trouble(tmp_path, monkeypatch):
    monkeypatch.setattr(contacts, "WRITE_S", 0.02)
    async with named_relay(tmp_path) as relay:

        async def conditions(*flags):
            listed = json.loads((await relay.command("sites", "--json", *flags))[1])
            return {site["name"]: (site["condition"], *site["problems_since"]) for site in listed}

        assert "no site is known to have problems" in (await relay.command("sites", "--trouble"))[1]
        ill, well, mute, far, _ = [await relay.join(name) for name in ("ill", "well", "mute", "far", "barred")]
        await relay.join("off", "shops")
        await relay.command("twins", "suspend", "barred")
        twin = Twin(far.id, far.signer.account, frozenset(["127.0.0.1:1"]), None, 2)
        await relay.request("PUT", f"/twins/{far.id}", sign_twin(twin, far.signer).to_json())
        async with relay.client(ill) as first, relay.client(well) as second, relay.client(mute):
            await first.pong(b"problem disk_low warning")
            for client in (first, second):
                await client.pong(END)
            trouble = {"ill": ("problems", "disk_low"), "off": ("offline",)}
            others = {"well": ("healthy",), "mute": ("unreported",), "far": ("elsewhere",), "barred": ("suspended",)}
            await until(conditions, equals=trouble | others)
            assert await conditions("--trouble") == trouble
            assert await conditions("--trouble", "--group", "shops") == {"off": ("offline",)}
            lines = (await relay.command("sites", "--trouble"))[1].splitlines()
            assert [line.split()[0] for line in lines] == ["name", "ill", "off"]
        assert (await relay.command("sites", "--trouble", "--removed"))[0] == 2
