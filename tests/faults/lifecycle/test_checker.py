"""The checker expects what the manual says, and finds each violation."""

import pytest

from tests.faults.lifecycle import checker
from tests.faults.lifecycle.checker import Attempt, Probe
from tests.faults.lifecycle.model import SETUP, Model, parse

HQ, SHOP, NEW, FAR = "acme-s1", "acme-s2", "acme-s3", "globex-s1"
REUSE = "rename acme-s1 lab; reuse-name acme-s3 hq"
ADDRESSES = {"acme-r1": "one", "acme-r2": "two"}
CALL = Probe(SHOP, "hq", "open", False, HQ, True)
DENIED = (None, False)


def after(actions=""):
    return Model(SETUP + parse(actions))


def kinds(violations):
    return [violation.kind for violation in violations]


@pytest.mark.parametrize(
    ("actions", "accepted", "message", "expected"),
    [
        ("", False, (SHOP, "hq", "open"), (HQ, True)),
        ("", False, (SHOP, "hq", "staff"), DENIED),
        ("group acme-s2", False, (SHOP, "hq", "staff"), (HQ, True)),
        ("suspend acme-s1", False, (SHOP, "hq", "open"), DENIED),
        ("remove acme-s2", False, (SHOP, "hq", "open"), DENIED),
        ("", False, (FAR, "hq@acme", "open"), (HQ, True)),
        ("", False, (FAR, "hq@acme", "chief"), DENIED),
        ("", False, (FAR, "shop@acme", "open"), DENIED),
        ("share acme acme-s2", False, (FAR, "shop@acme", "open"), (SHOP, True)),
        ("ungroup globex-s1", False, (FAR, "hq@acme", "open"), DENIED),
        ("end globex", False, (FAR, "hq@acme", "open"), DENIED),
        ("rename acme-s1 lab", True, (SHOP, "hq", "open"), (HQ, False)),
        (REUSE, False, (SHOP, "hq", "open"), (NEW, False)),
        (REUSE, True, (SHOP, "hq", "open"), (NEW, True)),
        (f"follow {SHOP}; {REUSE}", False, (SHOP, "hq", "open"), (NEW, True)),
        (f"follow {SHOP}; {REUSE}", False, (NEW, "shop", "chief"), (SHOP, True)),
        (REUSE, True, (HQ, "shop", "chief"), DENIED),
        (REUSE, True, (NEW, "shop", "chief"), (SHOP, True)),
    ],
)
def test_who_reaches_whom(actions, accepted, message, expected):
    """Calls and durable messages have the same receiver, which follows from names, groups and shares."""
    found = [probe for probe in checker.probes(after(actions), accepted) if probe[:3] == message]
    assert {(probe.receiver, probe.required) for probe in found} == {expected}


@pytest.mark.parametrize(
    ("attempts", "expected"),
    [
        ([Attempt(CALL), Attempt(CALL, [HQ], True)], []),
        ([Attempt(CALL, [HQ])], ["site-unreachable"]),
        ([Attempt(CALL._replace(destination="hq@acme"))], ["partner-unreachable"]),
        ([Attempt(CALL, [HQ, HQ], True)], ["duplicate"]),
        ([Attempt(CALL._replace(required=False), [NEW], True)], ["wrong-site"]),
        ([Attempt(CALL._replace(receiver=None, required=False), [HQ])], ["denied-arrives"]),
    ],
)
def test_deliveries(attempts, expected):
    """A required message arrives and is answered; none arrives elsewhere or twice."""
    assert kinds([*checker.misdelivered(attempts), *checker.undelivered(attempts)]) == expected


@pytest.mark.parametrize(
    ("actions", "connected", "healthy", "expected"),
    [
        ("", True, True, []),
        ("", False, False, ["site-stranded"]),
        ("add-relay acme-r2", True, True, ["relay-unused"]),
        ("move acme-r1", False, False, []),
        ("suspend acme-s1", False, True, ["healthy-but-cut-off"]),
    ],
)
def test_status_of_a_gateway(actions, connected, healthy, expected):
    """A site uses the relays that it can know, and is not healthy without one."""
    model, link = after(actions), {"url": "wss://one", "connected": connected, "last_error": None}
    status = {"healthy": healthy, "live": {"relays": [link]}}
    assert kinds(checker.gateway(model, model.sites[HQ], status, ADDRESSES)) == expected


def test_lists_of_a_relay():
    """A relay that has missed a change is found."""
    sites, twins = [{"twin": 7, "name": "hq", "groups": ["staff"], "state": "member"}], {FAR: 7}
    assert kinds(checker.directory(after(), "globex-r1", sites, twins)) == []
    assert kinds(checker.directory(after(), "globex-r1", [*sites, sites[0] | {"twin": 8}], twins)) == [
        "stranger-listed"
    ]
    assert kinds(checker.directory(after(f"ungroup {FAR}"), "globex-r1", sites, twins)) == ["wrong-sites-listed"]
    model, relays = after("add-relay acme-r2"), [{"name": "one", "role": "primary"}, {"name": "two", "role": "relay"}]
    assert kinds(checker.relay_list(model, "acme-r1", relays, ADDRESSES)) == []
    model.apply(("promote", "acme-r2"))
    assert kinds(checker.relay_list(model, "acme-r1", relays, ADDRESSES)) == ["wrong-relays-listed"]


def test_history():
    """A missing, repeated, forged or misplaced line is found, and so is a wrong author."""
    common = {"twin": 7, "relay": "one", "recorded": True}
    joined = common | {"kind": "site", "change": "admitted hq", "user": None}
    added = common | {"kind": "membership", "change": "added hq to @staff", "user": "rmb"}

    def found(*lines):
        return kinds(checker.history(after(), "globex-r1", lines, {FAR: 7}, {("globex-r1", 0): "one"}, "rmb"))

    assert found(joined, added) == []
    assert found(joined) == found(added, joined) == found(joined, added, added) == ["wrong-history"]
    assert found(joined, added | {"user": None}) == found(joined, added | {"relay": "two"}) == ["wrong-history"]
    assert found(joined, added, added | {"kind": "removal", "change": "removed hq"}) == ["wrong-history"]
    assert found(joined, added, added | {"kind": "relay", "recorded": False}) == ["no-record"]


def test_health_of_a_site():
    """Waiting work neither stands in for a lost relay, nor is accepted at the end without a reason."""
    site = after().sites[HQ]
    waiting = {"healthy": False, "problems": [{"what": "durable messages", "text": "Durable messages for shop"}]}
    cut_off = {"healthy": False, "problems": [{"what": "gateway's relay", "text": "wss://one is not connected"}]}
    assert kinds(checker.cut_off_site(site, cut_off)) == kinds(checker.healthy_site(after(), site, waiting, True)) == []
    assert kinds(checker.cut_off_site(site, waiting)) == ["healthy-but-cut-off"]
    assert kinds(checker.healthy_site(after(), site, waiting, False)) == ["site-unhealthy"]
    assert kinds(checker.healthy_site(after(), site, cut_off, True)) == ["site-unhealthy"]


@pytest.mark.parametrize(
    ("actions", "code", "problems", "expected"),
    [
        ("", 0, [], []),
        ("", 1, ["No contact with the partner"], ["relay-unhealthy"]),
        ("stop globex-r1", 1, ["No contact with the partner"], []),
        ("stop globex-r1", 0, [], ["relay-healthy-but-cut-off"]),
        ("add-relay acme-r2; stop acme-r2", 1, ["No contact with the partner"], ["relay-healthy-but-cut-off"]),
    ],
)
def test_health_of_a_relay(actions, code, problems, expected):
    """The check fails while a contact is lost, names it, and passes otherwise."""
    model = after(actions)
    status = {"network": {"problems": problems}}
    assert kinds(checker.relay_health(model, model.relays["acme-r1"], code, status)) == expected


@pytest.mark.parametrize(
    ("actions", "expected"),
    [
        (REUSE, ["hq"]),
        (f"follow {SHOP}; {REUSE}", []),
        (f"leak acme-r1; usurp {HQ}", []),
        (f"flush {SHOP}; leak acme-r1; usurp {HQ}", ["hq"]),
    ],
)
def test_names_to_accept(actions, expected):
    """The operator follows the advice only where the pin can be of another twin than the real holder."""
    model = after(actions)
    status = {"problems": [{"advice": "run `rmb-peer twin accept hq`"}]}
    assert list(checker.names_to_accept(model, model.sites[SHOP], status)) == expected


def test_connection_to_an_old_backup():
    """Only a connection counts, not an attempt."""
    links = [{"url": "wss://one", "connected": True}, {"url": "wss://two", "connected": False}]
    site, status = after().sites[HQ], {"live": {"relays": links}}
    assert kinds(checker.void_relay(site, status, {"one"})) == ["void-relay-used"]
    assert kinds(checker.void_relay(site, status, {"two"})) == []


def test_link_of_a_partner():
    """A link that carries no call is not up."""
    call, links = CALL._replace(destination="hq@acme"), {"acme-r1": ["up"], "globex-r1": ["down"]}
    assert kinds(checker.partner_links([Attempt(call)], links)) == ["link-up-but-cut-off"]
    assert kinds(checker.partner_links([Attempt(call), Attempt(call, [HQ], True)], links)) == []


def test_words_for_a_stranded_site():
    """The command names the site, and `doctor` names the repair."""
    site = after().sites[SHOP]
    assert kinds([*checker.warning([site], "shop knows no other"), *checker.advice(site, "run rmb-peer join")]) == []
    assert kinds([*checker.warning([site], "removed"), *checker.advice(site, "refused")]) == ["no-warning", "no-advice"]
