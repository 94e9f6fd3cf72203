"""Both forms of configuration: what they mean, and what is said of what cannot be used (spec bridge 6)."""

from contextlib import suppress

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.bridges.configuration import rhio_settings, toml_settings
from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSettings, BucketSubscription
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import DirectLinks, SubscriptionSettings, check_rules
from rmb_peer.bridges.configuration.subscription import Publication
from rmb_peer.bridges.identity.signing_key import read_seed
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.direct.core.peers import peer_of_key
from rmb_peer.runtime.configuration.site_files import read_config_file
from tests.support.toml_values import ANY_VALUE

KEY = "5ee70a7e7abdf7174178434eebd1d45a0c879086d19eebe175eb1d99e9f4feee"
RHIO = f"""\
bind_port: 9102
http_bind_port: 3001
network_id: "factory-net"
private_key_path: "/etc/bridge/private-key.txt"
log_level: "INFO"
relay: wss://relay.example.org
protocol: {{poll_interval_seconds: 1, resync_interval_seconds: 60}}
discovery: {{query_interval_seconds: 5}}
nodes:
  - public_key: "{KEY}"
    endpoints: ["bridge-b.example.org:9102"]
nats:
  endpoint: "nats://nats:4222"
  credentials: {{username: "bridge", password: "secret"}}
s3:
  {{endpoint: "http://minio:9000", region: "eu", credentials: {{access_key: "a", secret_key: "secret"}}}}
publish:
  s3_buckets: ["bucket-out"]
  nats_subjects: [{{subject: "plant.*.energy", stream: "PLANT"}}]
subscribe:
  nats_subjects:
    - {{subject: "plant.>", stream: "PLANT", public_key: "{KEY}"}}
  s3_buckets:
    - {{public_key: "{KEY}", remote_bucket: "bucket-out", local_bucket: "bucket-in"}}
readers: "*"
"""


def read_rhio(tmp_path, text, encoding="utf-8"):
    path = tmp_path / "config.yaml"
    path.write_bytes(text.encode(encoding))
    return rhio_settings.read(*rhio_settings.load(path))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_every_key_of_rhio(tmp_path, encoding, line_end):
    settings, notes = read_rhio(tmp_path, RHIO.replace("\n", line_end), encoding)
    assert settings.network == "factory-net"
    assert settings.nats.servers == ("nats://nats:4222",)
    assert (settings.nats.user, settings.nats.password) == ("bridge", "secret")
    assert settings.relays == ("wss://relay.example.org",)
    assert settings.http == "0.0.0.0:3001"
    assert settings.publish == (Publication("plant.*.energy", "PLANT", None),)
    assert settings.subscribe == (SubscriptionSettings("plant.>", "PLANT", bytes.fromhex(KEY), readers=None),)
    assert settings.buckets == BucketSettings(
        S3Login("http://minio:9000", "eu", "a", "secret"),
        poll_s=60,
        publish=(BucketPublication("bucket-out", None),),
        subscribe=(
            BucketSubscription(
                "bucket-out", "bucket-in", bytes.fromhex(KEY), readers=None, deletes=False, relay_bytes=2**62
            ),
        ),
    )
    assert [note.split()[0] for note in notes] == ["`nodes`"]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("relay: wss://relay.example.org", "relay: 7", "relay.*: expected strings"),
        (
            "relay: wss://relay.example.org",
            "iroh_relay: x",
            r"iroh_relay \(line 6\): expected the URL",
        ),
        ("relay: wss://relay.example.org", "direct_listen: x:y", r"direct_listen \(line 6\): invalid address"),
        ('stream: "PLANT"}]', "}]", r"publish.nats_subjects\[0\].stream.*: is missing"),
        ("plant.*.energy", "plant..energy", r"publish.nats_subjects\[0\].subject \(line 19\): .* empty token"),
        ("plant.*.energy", "plant.>.energy", "may only be the last token"),
        (f'public_key: "{KEY}"}}', 'public_key: "5ee7"}', r"public_key \(line 22\): a public key has 64 hex digits"),
        (f'public_key: "{KEY}"}}', f'public_key: "{"ff" * 32}"}}', "is a digit wrong"),
        ('password: "secret"', 'password: "secret", token: "t"', "one way to log in"),
        ("http_bind_port: 3001", "http_bind_port: many", r"http_bind_port \(line 2\): expected an integer"),
        ('readers: "*"', "", r"readers: nobody may read plant.\*.energy: list the twins"),
        ('stream: "PLANT"}]', 'stream: "PLANT", durable: true}]', "durable.*needs a list of `readers`"),
        ("bind_port: 9102\n", "bind_port: [\n", "not valid YAML"),
        pytest.param("bind_port: 9102", "bind_port: " + "[" * 600, "nested too deeply", id="brackets"),
        ("bind_port: 9102", "bind_port: &loop [*loop]", "nested too deeply"),
    ],
)
def test_what_is_wrong_is_named_with_key_and_line(tmp_path, old, new, words):
    assert old in RHIO
    with pytest.raises(BadSetting, match=words) as caught:
        read_rhio(tmp_path, RHIO.replace(old, new))
    assert "secret" not in str(caught.value)


def test_without_a_relay_nodes_are_linked(tmp_path):
    """A file of rhio as it is: its port, and its nodes by key and address."""
    settings, notes = read_rhio(tmp_path, RHIO.replace("relay: wss://relay.example.org\n", ""))
    assert settings.relays == ()
    nodes = ((bytes.fromhex(KEY), ("bridge-b.example.org:9102",)),)
    assert settings.direct == DirectLinks(":9102", or_anywhere=True, nodes=nodes)
    assert notes == []


@pytest.mark.parametrize(
    ("removed", "readers", "expected"),
    [("relay: wss://relay.example.org", "", {peer_of_key(bytes.fromhex(KEY))}), ("", "readers: [7, 8]", {7, 8})],
)
def test_only_the_nodes_or_readers_of_rhio_may_read_its_publications_and_copies(tmp_path, removed, readers, expected):
    settings, _ = read_rhio(tmp_path, RHIO.replace(removed, "").replace('readers: "*"', readers))
    entries = (*settings.publish, *settings.subscribe, *settings.buckets.publish, *settings.buckets.subscribe)
    assert [one.readers for one in entries] == [expected] * 4


def test_the_file_of_rhio_has_the_keys_that_refusals_name(tmp_path):
    text = RHIO.replace('stream: "PLANT"}]', 'stream: "PLANT", readers: [7], durable: true}]')
    settings, _ = read_rhio(tmp_path, text.replace('"plant.>",', '"plant.>", full-subject: drop-oldest,'))
    assert settings.publish[0].durable
    assert settings.subscribe[0].options.may_replace


def test_small_files_of_rhio(tmp_path):
    settings, notes = read_rhio(tmp_path, f'nodes: [{{public_key: "{KEY}", endpoints: [b, "[2001:db8::7]:1"]}}]')
    assert settings.direct.nodes[0][1] == ("b:9102", "[2001:db8::7]:1")
    readers = f'iroh_relay: https://i\npublish: {{nats_subjects: [{{subject: a, stream: S, readers: "{KEY}"}}]}}'
    settings, notes = read_rhio(tmp_path, readers)
    assert (settings.publish[0].readers, notes) == (frozenset({peer_of_key(bytes.fromhex(KEY))}), [])
    assert "reaches only peers that connect" in read_rhio(tmp_path, "")[1][0]


def test_direct_links_are_asked_for(tmp_path):
    """With relays no port is opened, and no iroh relay talked to, without the operator's word."""
    assert read_rhio(tmp_path, RHIO)[0].direct is None
    assert read_rhio(tmp_path, RHIO + "direct_listen: 4711\n")[0].direct == DirectLinks(":4711")
    assert toml_settings.read({}).direct is None
    relay = {"iroh-relay": "https://iroh.example.org"}
    assert toml_settings.read({"bridge": relay}).direct == DirectLinks(iroh_relays=("https://iroh.example.org",))
    assert toml_settings.read({"bridge": {"direct-listen": "127.0.0.1:4711"}}).direct == DirectLinks("127.0.0.1:4711")


def test_compression_can_be_turned_off():
    assert toml_settings.read({"bridge": {}}).compression
    assert not toml_settings.read({"bridge": {"compression": "off"}}).compression
    with pytest.raises(BadSetting, match="compression"):
        toml_settings.read({"bridge": {"compression": "zstd"}})


def test_unknown_keys_are_noted(tmp_path):
    _, notes = read_rhio(tmp_path, RHIO + "netwrok_id: x\n")
    assert notes[-1] == "netwrok_id (line 26): no such setting; did you mean network_id?"


def test_values_of_rhio_as_people_write_them(tmp_path):
    """Letter case, quotes, lists in one text, a name for a URL, and passwords that look like numbers."""
    text = RHIO.replace("nats:\n", "NATS:\n").replace("network_id", "Network-ID")
    text = text.replace("relay: wss://relay.example.org", "relay: relay.example.org, https://b.example.org")
    for password in ("0123", "1.10", "12:34:56", "1_000", "a'b"):
        settings, notes = read_rhio(tmp_path, text.replace('"secret"', password))
        assert settings.nats.password == password
    assert (settings.network, settings.http) == ("factory-net", "0.0.0.0:3001")
    assert settings.relays == ("wss://relay.example.org", "wss://b.example.org")
    assert [note.split()[0] for note in notes] == ["`nodes`"]


def test_variables_of_rhio():
    """Under their names, and with a prefix; other names without it belong to somebody else."""
    environment = {"NETWORK_ID": "n", "HTTP_BIND_PORT": "1", "RHIO_HTTP_BIND_PORT": "2", "NODES": "x", "NATS": "y"}
    assert rhio_settings.from_environment(environment) == {"network_id": "n", "http_bind_port": 2}
    assert rhio_settings.from_environment({"RHIO_RELAY": "'wss://a'", "RHIO_REGISTRY": '""'}) == {"relay": "wss://a"}
    nats = {"RHIO_NATS": '{endpoint="nats:4222"}', "RHIO_LOG_LEVEL": ""}
    assert rhio_settings.from_environment(nats) == {"nats": {"endpoint": "nats:4222"}}


def test_our_own_form_as_people_write_it():
    """What `Fields` takes holds for every table."""
    entry = {"Subject": " 'a' ", "stream": "S", "readers": "7, 8"}
    wanted = {"subject": "x.>", "stream": "S", "twin": "12", "Also_Ask": "13 14"}
    values = toml([entry], wanted, Server="nats://a, b:4222", user="me", password='"p"', ca_file="")
    settings = toml_settings.read(values | {"relay": "r.example.org"})
    assert settings.publish == (Publication("a", "S", frozenset({7, 8})),)
    assert settings.subscribe == (SubscriptionSettings("x.>", "S", twin=12, also=(13, 14)),)
    assert (settings.nats.servers, settings.nats.password) == (("nats://a", "b:4222"), '"p"')
    assert settings.relays == ("wss://r.example.org",)


def toml(publish=(), subscribe=(), **nats):
    return {"bridge": {"nats": nats, "publish": {"subjects": publish}, "subscribe": {"subjects": subscribe}}}


def test_our_own_form():
    """Nobody may read by default; one value or a list."""
    settings = toml_settings.read(
        toml(
            [
                {"subject": "a", "stream": "S"},
                {"subject": "b", "stream": "S", "readers": 7},
                {"subject": "c", "stream": "S", "readers": ["*"]},
            ],
            {"subject": "x.>", "stream": "S", "twin": 12, "also-ask": [13]},
        )
        | {"relay": "ws://r:1", "redis": "redis://h"}
    )
    assert [one.readers for one in settings.publish] == [frozenset(), frozenset({7}), None]
    assert settings.subscribe == (SubscriptionSettings("x.>", "S", twin=12, also=(13,)),)
    assert (settings.relays, settings.redis, settings.http) == (("ws://r:1",), "redis://h", None)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        (toml([{"subject": "a", "stream": "S", "reader": 7}]), r"subjects\[0\].reader: no such setting; did you mean"),
        (toml([{"subject": "a", "stream": "a.b"}]), "not a stream name"),
        (toml([{"subject": "a", "stream": "S", "readers": ["seven"]}]), "expected numbers of twins"),
        (toml((), [{"subject": "a", "stream": "S"}]), "name the author"),
        (toml((), [{"subject": "a", "stream": "S", "twin": "x"}]), "twin: expected an integer"),
        (toml(servers="x"), "bridge.nats.servers: no such setting; did you mean server?"),
        (toml(user="x"), "needs user and password"),
        ({"bridge": 7}, "bridge: expected a table"),
    ],
)
def test_what_is_wrong_in_our_own_form(values, words):
    with pytest.raises(BadSetting, match=words):
        toml_settings.read(values)


AUTHOR = bytes.fromhex(KEY)


@pytest.mark.parametrize(
    ("publish", "subscribe", "words"),
    [
        ([Publication("a", "S"), Publication("a", "T")], [], "the subject a is published 2 times"),
        ([Publication("a", "S"), Publication("a", "S")], [], "the subject a is published 2 times"),
        ([], [SubscriptionSettings("a", "S", AUTHOR), SubscriptionSettings("a", "T", AUTHOR)], "is subscribed 2 times"),
        ([], [SubscriptionSettings("a", "S", bytes(32))], "own key"),
    ],
)
def test_what_does_not_go_together(publish, subscribe, words):
    with pytest.raises(BadSetting, match=words):
        check_rules(publish, subscribe, bytes(32))


def test_overlapping_publications_are_merged():
    check_rules(
        [Publication("a.>", "S"), Publication("a.b", "S")],
        [SubscriptionSettings("a", "S", AUTHOR), SubscriptionSettings("b", "S", AUTHOR)],
    )


SEED = bytes(range(32))


@pytest.mark.parametrize("encoding", ["DER", "PEM"])
def test_key_files_of_openssl(encoding):
    key = Ed25519PrivateKey.from_private_bytes(SEED)
    data = key.private_bytes(getattr(Encoding, encoding), PrivateFormat.PKCS8, NoEncryption())
    assert read_seed(data) == SEED


@pytest.mark.parametrize("text", ["{}", "{}\n", " 0x{}\r\n", "\ufeff{}"])
def test_key_files_with_hex_digits(text):
    assert read_seed(text.format(SEED.hex().upper()).encode()) == SEED


def test_key_files_of_windows():
    """Hex digits and PEM, in UTF-16 with its line ends, and in quotes."""
    assert read_seed(f'"0X{SEED.hex().upper()}"\r\n'.encode("utf-16")) == SEED
    key = Ed25519PrivateKey.from_private_bytes(SEED)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    assert read_seed(pem.replace("\n", "\r\n").encode("utf-16")) == SEED


@pytest.mark.parametrize("data", [b"", b"ab" * 31, b"hidden" * 20, b"-----BEGIN PRIVATE KEY-----\nhidden"])
def test_files_that_hold_no_key(data):
    with pytest.raises(ValueError, match="expected 64 hex digits") as caught:
        read_seed(data)
    assert "hidden" not in str(caught.value)


def test_a_gateway_reads_the_same_file(tmp_path):
    (tmp_path / "gateway.toml").write_text('relay = "ws://r"\n[Bridge.nats]\nserver = "x"\n')
    assert read_config_file(tmp_path / "gateway.toml") == {"relay": "ws://r"}


ENTRY = st.dictionaries(st.sampled_from(["subject", "stream", "readers", "twin", "author", "also-ask"]), ANY_VALUE)
TABLES = {
    "nats": st.dictionaries(st.sampled_from(["server", "user", "password", "token", "ca-file", "key-file"]), ANY_VALUE),
    "publish": st.fixed_dictionaries({"subjects": ENTRY | st.lists(ENTRY, max_size=2)}),
    "subscribe": st.fixed_dictionaries({"subjects": ENTRY | st.lists(ENTRY, max_size=2)}),
    "http": ANY_VALUE,
    "direct-listen": ANY_VALUE,
}


@pytest.mark.release
@given(st.fixed_dictionaries({"bridge": st.fixed_dictionaries({}, optional=TABLES)}, optional={"data": ANY_VALUE}))
def test_any_settings(values):
    """They can be used, or the reason is one that the command shows."""
    with suppress(BadSetting):
        toml_settings.read(values)


@pytest.mark.parametrize(
    ("top", "bridge", "waits"),
    [
        ({}, {}, False),
        ({"metered": True}, {}, True),
        ({}, {"direct-listen": ":4711"}, True),
        ({}, {"iroh-relay": "https://iroh.example.org"}, True),
        ({}, {"relay-bytes": "64MiB"}, True),
    ],
)
def test_when_a_large_object_waits_for_a_direct_link(top, bridge, waits):
    read = toml_settings.read(top | {"bridge": bridge | {"subscribe": {"buckets": [{"twin": 1, "bucket": "one"}]}}})
    limit = read.buckets.subscribe[0].relay_bytes
    assert limit == 64 << 20 if waits else limit > 1 << 50


@pytest.mark.parametrize(("more", "waits"), [({}, False), ({"direct_listen": ":4711"}, True)])
def test_when_a_large_object_waits_with_a_file_of_rhio(more, waits):
    wanted = {"s3_buckets": [{"remote_bucket": "one", "local_bucket": "two", "public_key": KEY}]}
    values = {"relay": "wss://relay.example.org", "s3": {"region": "here"}, "subscribe": wanted}
    read, _ = rhio_settings.read(values | more, {})
    assert (read.buckets.subscribe[0].relay_bytes == 64 << 20) == waits


def test_relay_bytes_for_all_buckets():
    """That of `[bridge]`, which `--relay-bytes` sets, holds where a subscription names none."""
    buckets = [{"twin": 1, "bucket": "one"}, {"twin": 1, "bucket": "two", "relay-bytes": "2MiB"}]
    read = toml_settings.read({"bridge": {"relay-bytes": "1MiB", "subscribe": {"buckets": buckets}}})
    assert [one.relay_bytes for one in read.buckets.subscribe] == [1 << 20, 2 << 20]


def test_a_subscription_in_the_file_of_rhio_takes_a_start(tmp_path):
    settings, _ = read_rhio(tmp_path, RHIO.replace('subject: "plant.>",', 'subject: "plant.>", start: 1200,'))
    assert settings.subscribe[0].options.start.sequence == 1200
    with pytest.raises(BadSetting, match=r"start.*in quotes"):
        read_rhio(tmp_path, RHIO.replace('subject: "plant.>",', 'subject: "plant.>", start: 2026-03-01,'))
