"""A ticket goes to its relay alone, and the proof of an account is of no use elsewhere or later."""

import pytest

from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin_record import sign_claim
from rmb_peer.registry.credentials import Credentials, proven_account
from rmb_peer.registry.urls import parse_registry_url
from tests.support.hosted_registry import signer

KEY = signer("a", "ed25519")
PROOF = Credentials(KEY).headers(parse_registry_url("https://a.test"), 1000)["Authorization"]


@pytest.mark.parametrize(
    ("registry", "shown"),
    [
        ("https://a.test", True),
        ("https://A.test:443/rmb/registry/v1", True),
        ("http://a.test", False),
        ("https://a.test:444", False),
        ("https://a.test.other.test", False),
    ],
)
def test_who_is_shown_the_ticket(registry, shown):
    """A relay may offer the registry of another host."""
    headers = Credentials(None, ["wss://a.test/rmb"], lambda url: "t").headers(parse_registry_url(registry), 0)
    assert headers == ({"RMB-Ticket": "t"} if shown else {})


def test_the_proof_is_what_the_contract_says():
    """It counts for five minutes either way; the login of a web server in front is none."""
    assert f"RMB-Account {KEY.account.hex()} a.test 1000 {sign_claim(KEY, 'read a.test 1000').hex()}" == PROOF
    assert {proven_account(PROOF, ["a.test"], now_s) for now_s in (700, 1300)} == {KEY.account}
    assert proven_account("Basic YTpi", ["a.test"], 1000) is None


@pytest.mark.parametrize(
    ("proof", "name", "now_s", "error"),
    [
        (PROOF, "b.test", 1000, BadRequest),
        (PROOF, "a.test", 1301, BadRequest),
        (PROOF, "a.test", 699, BadRequest),
        (PROOF[:-1], "a.test", 1000, BadRequest),
        (PROOF.replace("a.test", "b.test"), "b.test", 1000, InvalidSignature),
        (PROOF.replace(" 1000 ", " 2000 "), "a.test", 2000, InvalidSignature),
    ],
    ids=["elsewhere", "late", "early", "cut", "other-name", "other-time"],
)
def test_proofs_that_do_not_count(proof, name, now_s, error):
    """Also when name or time were changed to fit."""
    with pytest.raises(error):
        proven_account(proof, [name], now_s)
