"""schemas/partners.openapi.yaml has the routes, bodies and statuses that a relay serves to partners."""

from pathlib import Path

import pytest
import yaml
from jsonschema import Draft202012Validator
from referencing import Registry
from referencing.jsonschema import DRAFT202012

from relay.network.partners import routes
from relay.network.partners.client import PartnerClient
from relay.network.partners.extract import CURSOR_CHARS_MAX, PARTNERS_PATH, WAIT_S
from relay.network.partners.link_state import LISTED_MAX
from tests.support.partners import partner_networks, share

FOLDER = Path(__file__).parents[2] / "schemas"
DOCUMENT = yaml.safe_load((FOLDER / "partners.openapi.yaml").read_text())
JOIN, EXTRACT = "/network/partners", "/network/partners/{key}/extract"


def _schema(part):
    return part["content"]["application/json"]["schema"]


def test_the_limits_are_those_of_the_code():
    fields = _schema(DOCUMENT["paths"][EXTRACT]["post"]["requestBody"])["properties"]
    assert (fields["cursor"]["maxLength"], fields["not_imported"]["maxItems"]) == (CURSOR_CHARS_MAX, LISTED_MAX)
    assert f"at most {WAIT_S} " in fields["wait"]["description"]
    assert DOCUMENT["servers"][0]["url"] + JOIN == PARTNERS_PATH


@pytest.mark.slow
async def test_what_two_networks_exchange_is_described(tmp_path, monkeypatch):
    exchanged, post = [], PartnerClient.post

    async def recorded(client, relay, path, body, **options):
        reply, size = await post(client, relay, path, body, **options)
        exchanged.append((EXTRACT if path else JOIN, body, reply))
        return reply, size

    monkeypatch.setattr(PartnerClient, "post", recorded)
    monkeypatch.setattr(routes, "FAILED_JOINS_PER_MINUTE", 1.0)
    async with partner_networks(tmp_path) as (acme, globex):
        await share(acme, globex, await acme.join("warehouse"))
        extract = EXTRACT.format(key=globex.live.network.key.hex())
        rejected = {(EXTRACT, (await acme.request("POST", extract, {}))[0])}
        while (JOIN, 429) not in rejected:
            rejected.add((JOIN, (await acme.request("POST", JOIN, {}))[0]))
    assert rejected == {(EXTRACT, 401), (JOIN, 400), (JOIN, 429)}
    assert all(str(status) in DOCUMENT["paths"][path]["post"]["responses"] for path, status in rejected)

    shared = DRAFT202012.create_resource(yaml.safe_load((FOLDER / "registry.openapi.yaml").read_text()))
    registry = Registry().with_resource("registry.openapi.yaml", shared)
    served = [one for one in exchanged if one[2].status == 200]
    assert {path for path, _, _ in served} == set(DOCUMENT["paths"])
    for path, body, reply in served:
        operation = DOCUMENT["paths"][path]["post"]
        for part, value in ((operation["requestBody"], body), (operation["responses"]["200"], reply.body)):
            Draft202012Validator(_schema(part), registry=registry).validate(value)
            assert value.keys() == _schema(part)["properties"].keys()
