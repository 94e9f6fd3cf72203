"""The tables of `rmb-peer tunnels`: their keys, and the lines in their errors."""

import pytest

from rmb_peer.cli import main
from rmb_peer.commands import forward, proxy, serve
from rmb_peer.commands.joining.toml_edit import with_settings
from rmb_peer.commands.tunnelling.entries import outline_of, read_entries
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.protocol.errors import BadRequest
from tests.support.ports import CLOSED

VALID = '''\
relay = [
  "ws://localhost:1",  # [[serve]]
]
[[serve]]
command = "greet"
program = ["sh", "-c", """
[[serve]]
workers = 0
"""]
allow = ["porto", 7]

[[forward]]
listen = 2222
site = "porto"
command = "ssh"

[[serve]]
command = "stock"
http = "http://localhost:8000"
pass-header = ["Remote-User", "X-HTTP-Method-Override"]
no-trailing-slash = true
trailing-slash = false
timeout = "2m"
allow = "*"
'''
SERVE = '[[serve]]\ncommand = "pg"\nallow = []\n'
FORWARD = '[[forward]]\nsite = "porto"\ncommand = "pg"\n'


@pytest.fixture
def file(tmp_path):
    (tmp_path / "gateway.toml").write_text(VALID)
    return tmp_path / "gateway.toml"


def test_a_table_means_what_the_flags_mean(file):
    greet, ssh, stock = read_entries(file)
    assert (greet.table.allow, greet.program[0], ssh.name) == (("porto", "7"), "sh", "forward 2222")
    flags = "--pass-header Remote-User --pass-header X-HTTP-Method-Override --no-trailing-slash --timeout 120"
    expected, _ = serve.parse_arguments(["stock", "--http", "http://localhost:8000", *flags.split()])
    assert {name for name, value in vars(stock.arguments).items() if value != vars(expected)[name]} == {"redis"}


def test_a_pasted_space_in_a_description_is_a_space(file):
    file.write_text(SERVE + 'tcp = 1\ndescription = "10\xa0000\u202fkg"')
    assert read_entries(file)[0].description == "10 000 kg"


@pytest.mark.parametrize(
    ("added", "reason"),
    [
        ('[[serve]] #!\ncommand = "pg"\ntcp = 1', "who may call"),
        ('[[serve]] #!\ncommand = "pg"\nallow = []', "needs one of"),
        ('[[serve]]\ncommand = "pg"\nallow = ["7:pg"] #!', "without a command"),
        ('[[serve]]\nallow = []\ncommand = "greet" #!', "line 4 already serves"),
        ('[[serve]]\nallow = []\ncommand = "-h" #!', "hyphen"),
        ('[[server]] #!\ncommand = "pg"', "did you mean serve?"),
        (SERVE + "tcp = 1\nworkers = 0 #!", "] workers: "),
        (SERVE + 'tcp = 1\ndescription = "a\u202eb" #!', "202E at position 2"),
        (SERVE + "tcp = 1\nworker = 1 #!", "did you mean workers"),
        (SERVE + 'tcp = 1\ndeny = ["7:*"] #!', "above the first table"),
        (SERVE + "tcp = 1\nmetrics = 9000 #!", "give --metrics"),
        (SERVE + "tcp = 1\nno-trailing-slash = true #!", "no-trailing-slash needs http"),
        (SERVE + "tcp = 1\nTCP = 2 #!", "twice"),
        (SERVE + "tcp = [1, 2] #!", "one string or number"),
        (SERVE + "tcp = localhost #!", "not TOML"),
        (SERVE + 'program = "sh greet.sh" #!', "list of strings"),
        (SERVE + "[serve.more] #!\ntcp = 1", "unknown key"),
        (FORWARD + 'listen = "localhost:2222" #!', "line 12 already uses"),
        (FORWARD + "listen = 70000 #!", "listen: "),
        (FORWARD + 'listen = "0.0.0.0:1" #!', "add allow-remote"),
        ('[[forward]]\nlisten = 1\ncommand = "pg"\nsite = "Porto!" #!', "site name"),
        ("[[forward]] #!\nlisten = 1", "needs the key site"),
        ('[proxy]\ntoken-file = "t"\nlisten = "0.0.0.0:2222" #!', "already uses"),
        ('[proxy]\nlisten = "0.0.0.0:1" #!', "add token-file"),
    ],
)
def test_an_error_names_its_line(file, added, reason):
    file.write_text(text := VALID + added)
    line = 1 + text.partition("#!")[0].count("\n")
    with pytest.raises(BadRequest, match=f"line {line}[:,]") as raised:
        read_entries(file)
    assert reason in str(raised.value)


@pytest.mark.parametrize("command", [["check-config"], ["tunnels", "--check"], ["tunnels"]])
def test_commands_reject_an_invalid_table(file, command, capsys):
    file.write_text(VALID + "workers = 0")
    assert main([*command, "--config", str(file), "--redis", f"unix://{file}.sock"]) == 2
    assert "line 25: [[serve]] workers" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("setting", "caller", "reason"),
    [
        ('own-sites = "no"', "7", "allow or deny"),
        ('deny = ["porto"]', "7", "TWINS:COMMANDS"),
        ('workers = "many"', "7", "workers"),
        ("group = {staff = [7]}", "@staf", "no group '@staf'; known are staff"),
        ('order = "unreadable.json"\norder-groups = ["a"]', "7", ""),
    ],
)
def test_check_rejects_the_values_that_the_gateway_would(file, capsys, setting, caller, reason):
    file.write_text(f"{setting}\n{VALID.replace('*', caller)}")
    assert main(["tunnels", "--check", "--config", str(file), "-r", f"unix://{file}.sock"]) == (2 if reason else 0)
    assert reason in capsys.readouterr().err


def test_an_unknown_setting_is_rejected_even_without_tables(file):
    file.write_text('Own_Sites = "deny"\nbogus = 1\n[bridge]')
    with pytest.raises(BadRequest, match="line 2: unknown setting or table 'bogus'"):
        read_entries(file)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_way_of_saving_changes_no_entry_and_no_line(file, encoding):
    before = [(entry, entry.table.lines) for entry in read_entries(file)]
    text = VALID.replace("pass-", "  Pass_").replace("2222", '"2222"')
    text = text.replace('User", "X', "User, X").replace("false", '""')
    file.write_text(text.replace("[[forward]]", " [[ Forward ]]"), encoding, newline="\r\n")
    assert [(entry, entry.table.lines) for entry in read_entries(file)] == before


def test_changed_settings_leave_the_tables_alone(file):
    before = read_entries(file)
    file.write_text(with_settings(VALID, {"http": "127.0.0.1:9", "relay": ["ws://localhost:2"]}))
    assert (read_entries(file), load_site(file).relay) == (before, ("ws://localhost:2",))


@pytest.mark.parametrize(
    ("key", "waits"),
    [("", [False, True]), ("wait-for-service = true\n", [True, True]), ("wait-for-service = false\n", [False, False])],
)
async def test_only_proxy_waits_for_a_service_by_default(file, key, waits):
    file.write_text(f"{FORWARD}listen = 2222\n{key}[proxy]\n{key}")
    first, second = (entry.arguments for entry in read_entries(file))
    first.redis = second.redis = f"redis://127.0.0.1:{CLOSED}"
    both = forward.make_forwarder(first, [])._connections, proxy.make_proxy(second, None)._services.connections
    assert [one.tags for one in both] == ["fail-fast" if wait else "fail-fast,need-worker" for wait in waits]


def test_the_gateway_checks_the_site_of_a_proxy_too(file):
    tables = [
        f"[[proxy]]\nlisten = {port}\n{to}\n" for port, to in enumerate(('to = "shopp/web"', 'to = "7/web"', ""), 1)
    ]
    file.write_text("".join(tables))
    outline = outline_of(read_entries(file))
    assert (outline.sites, outline.proxied_sites) == ((), ("shopp",))
