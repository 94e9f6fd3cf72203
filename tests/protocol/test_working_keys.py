"""Working keys and the chain of roots in a record (spec sealed 8)."""

from dataclasses import replace

import pytest

from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin, sign_twin
from rmb_peer.protocol.working_keys import KEYS_MAX, ROOTS_MAX, with_new_key, with_new_root
from tests.support.hosted_registry import signer
from tests.support.sealed_vectors import NOW, vectors

ALICE, WORKER, HEIR, OTHER = (signer(name, "ed25519") for name in ("alice", "worker", "heir", "other"))
FIRST = Twin(7, ALICE.account, frozenset(), None, 1)
TWIN = with_new_root(with_new_key(FIRST, WORKER, NOW, NOW + 100), ALICE, HEIR.account, b"", NOW)
RECORD = sign_twin(TWIN, HEIR)


def test_the_vectors():
    shown, expected = RECORD.to_json(), vectors()
    assert shown["keys"][0]["consent"] == expected["consent"]
    assert shown["roots"][0]["handover"] == expected["handover"]
    assert shown["keys_signature"] == expected["keys_signature"]
    assert SignedTwin.from_json(shown) == RECORD
    RECORD.verify()


def test_a_key_signs_within_its_time():
    counts = [WORKER.account in TWIN.signers(NOW + s) for s in (-601, -600, 99, 100)]
    assert counts == [False, True, True, False]
    assert ALICE.account not in TWIN.signers(NOW)


@pytest.mark.parametrize(
    "forged",
    [
        replace(RECORD, twin=replace(TWIN, keys=(TWIN.keys[0]._replace(until_s=NOW + 101),))),
        replace(sign_twin(replace(TWIN, version=NOW + 2), HEIR), keys_signature=RECORD.keys_signature),
        sign_twin(replace(TWIN, keys=(TWIN.keys[0]._replace(key=OTHER.account),)), HEIR),
        sign_twin(replace(TWIN, account=OTHER.account), OTHER),
        sign_twin(replace(TWIN, account=OTHER.account, roots=()), OTHER),
    ],
    ids=["longer", "list of an older version", "no consent", "no handover", "consent to another root"],
)
def test_forgeries(forged):
    with pytest.raises(InvalidSignature):
        forged.verify()


@pytest.mark.parametrize(
    "wrong", [{"keys": 1}, {"keys": [1]}, {"roots": [{}]}, {"prekey": "abc"}, {"keys_signature": 1}]
)
def test_wrong_forms(wrong):
    with pytest.raises(BadRequest):
        SignedTwin.from_json(RECORD.to_json() | wrong)


def test_limits():
    full = replace(TWIN, keys=TWIN.keys * KEYS_MAX, roots=TWIN.roots * ROOTS_MAX)
    with pytest.raises(BadRequest, match="revoke one"):
        with_new_key(full, OTHER, NOW, NOW + 500)
    assert len(with_new_key(full, OTHER, NOW + 100, NOW + 500).keys) == 1
    with pytest.raises(BadRequest, match="new twin"):
        with_new_root(full, HEIR, OTHER.account, b"", NOW)
