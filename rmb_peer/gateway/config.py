"""The settings of a gateway: flags over environment over a TOML file over defaults, as one frozen value.

The secret is never part of it, see `commands.shared.secret`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args, get_type_hints

from rmb_peer.endpoint.workers import WORKERS_MAX
from rmb_peer.gateway.access import Access, topic_members
from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.envelope import MESSAGE_BYTES_MAX, MESSAGE_BYTES_MIN
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import RELAYS_MAX, relay_of_url
from rmb_peer.protocol.signatures import KEY_TYPES, KeyType
from rmb_peer.queues.dead_letters import DeadLetterLimits
from rmb_peer.queues.journal import AGE_S_DEFAULT, BYTES_DEFAULT
from rmb_peer.queues.ordered_messages import GROUPS_MAX, check_group
from rmb_peer.queues.quotas import WaitingLimits
from rmb_peer.registry.tfchain.urls import check_node_urls
from rmb_peer.runtime.address import address_text
from rmb_peer.runtime.logs import LogFormat
from rmb_peer.runtime.memory import memory_bytes
from rmb_peer.runtime.relay_values import distinct_relays, relay_url
from rmb_peer.runtime.setting_values import file_path, keyword, listen_address, plain, several, switch, whole_number
from rmb_peer.runtime.settings import merge_layers, read_toml
from rmb_peer.store.url import FORMS, PORT_MAX, normal_url

if TYPE_CHECKING:
    from rmb_peer.gossip.closed import ClosedTopics

EMBEDDED_PORT = 6379
"""Of the store that is started here, where programs look for Redis by themselves."""

SOCKET_ONLY = "socket"
"""In the place of the port: none, so that other users of the machine cannot reach the store."""


class WrongSetting(BadRequest):
    """A setting cannot be used; the text says what it should be.

    Attributes:
        name: of the setting, as a field of `GatewayConfig`.
    """

    def __init__(self, name: str, why: str) -> None:
        super().__init__(why)
        self.name = name


@contextmanager
def _naming(name: str, text: str = "") -> Iterator[None]:
    """Turn what a check raises into a `WrongSetting` with its text, or a better one."""
    try:
        yield
    except (BadRequest, ValueError) as error:
        raise WrongSetting(name, text or str(error)) from None


@dataclass(frozen=True, slots=True)
class GatewayConfig:
    """Settings of one gateway. The names are those of the flags, with `_` for `-`.

    Attributes:
        key_type: scheme of the signing key; sr25519 is what the existing network uses.
        redis: URL of the store, or `embedded`, `embedded:PORT` or `embedded:socket` for one that is started here.
        data: folder of the embedded store.
        redis_bytes_max: memory of the embedded store; 0: no limit, `None`: `valkey.MEMORY_SHARE` of the machine.
        relay: URLs, preferred first; the port of `rmb-relay` when none is given.
        relay_ticket_file: file with the tickets for relays that ask for one, see `transport.tickets`.
        registry: URL of the registry of twins; `None` means the one that the first relay offers.
        substrate: nodes of tfchain, preferred first; they take the place of `registry`.
        no_update: do not write our own record.
        overwrite_relays: let our record on the chain lose relays that this gateway does not use.
        mnemonic_file: file that holds the secret.
        message_bytes_max: largest serialised envelope, see `envelope.MESSAGE_BYTES_MAX`.
        allow, deny, group: who may ask what, see `access.Access`.
        waiting_bytes_max: most that may wait for services; 0: no limit.
        sender_share: percent of that, and of each list, that one twin may have.
        keep_overdue: whether requests wait for services longer than they live.
        known_commands_only: refuse requests for commands that no service announced and no rule names.
        sealed_only: send and take no payload in clear.
        any_schema: take requests whose content type is none.
        least_format, most_format: the sealed formats that are sent and taken, 1 or 2.
        legacy_twins: twins that may use another RMB implementation, see `LocalTwin`.
        topic_peers: twins that are asked for topics, when a program names none.
        order: configuration file or socket of the px member for ordered lists.
        order_groups: whose lists are filled; none means the default group.
        topic_members, topic_ticket_file: close topics, see `gossip.closed`.
        direct_listen: UDP address for direct links of topics; without it and `iroh_relay` there are none.
        iroh_relay: URLs of iroh relays, which lead to those who cannot be dialled.
        http: `HOST:PORT` for metrics and health; `None` offers none.
        status_token_file: file with what opens the status page from other machines.
        journal_bytes: how much of the journal is kept; 0 keeps none.
        journal_age: for how many seconds.
        dead_bytes, dead_age: the same for dead letters, see `DeadLetterLimits`.
        workers: processes that sign, seal, verify and open; 0: the gateway does it itself.
        debug: 0, 1 or 2, see `logs.setup_logging`.
        log_format: see `logs.setup_logging`.
    """

    key_type: KeyType = "sr25519"
    redis: str = "redis://localhost:6379"
    data: Path = field(default=Path("rmb-data"))
    redis_bytes_max: int | None = None
    relay: tuple[str, ...] = ("ws://localhost:8080",)
    relay_ticket_file: Path | None = None
    registry: str | None = None
    substrate: tuple[str, ...] = ()
    no_update: bool = False
    overwrite_relays: bool = False
    mnemonic_file: Path | None = None
    message_bytes_max: int = MESSAGE_BYTES_MAX
    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    group: tuple[str, ...] = ()
    waiting_bytes_max: int = min(WaitingLimits().bytes_max, memory_bytes() // 4 or WaitingLimits().bytes_max)
    sender_share: int = WaitingLimits().share_percent
    keep_overdue: bool = False
    known_commands_only: bool = False
    sealed_only: bool = False
    any_schema: bool = False
    topic_peers: tuple[int, ...] = ()
    order: Path | None = None
    order_groups: tuple[str, ...] = ()
    topic_members: tuple[str, ...] = ()
    topic_ticket_file: Path | None = None
    direct_listen: str | None = None
    iroh_relay: tuple[str, ...] = ()
    http: str | None = None
    status_token_file: Path | None = None
    journal_bytes: int = BYTES_DEFAULT
    journal_age: int = AGE_S_DEFAULT
    dead_bytes: int | None = DeadLetterLimits().bytes_max
    dead_age: int = DeadLetterLimits().age_s_max
    workers: int = 0
    debug: int = 0
    log_format: LogFormat = "auto"
    least_format: int = 1
    most_format: int = 2
    legacy_twins: tuple[int, ...] = ()

    @property
    def relay_names(self) -> frozenset[str]:
        """The relays as our record lists them."""
        return frozenset(relay_of_url(url) for url in self.relay)

    @property
    def registry_urls(self) -> tuple[str, ...]:
        """What `open_registry` is to open."""
        return self.substrate or (self.registry or "relay:",)

    @property
    def embedded_port(self) -> int | None:
        """Where the store listens that is started here; `None` for its Unix socket alone."""
        port = self.redis.partition(":")[2]
        return None if port == SOCKET_ONLY else int(port or EMBEDDED_PORT)

    @property
    def dead_letters(self) -> DeadLetterLimits:
        """How many of them are kept."""
        return DeadLetterLimits(self.dead_bytes, self.dead_age)

    @property
    def access(self) -> Access:
        """Who may ask what."""
        return Access.read(self.allow, self.deny, self.group)

    def closed_topics(self) -> "ClosedTopics":
        """Who may take part in which topic; reads the file with tickets.

        Raises:
            BadRequest: that file cannot be used.
        """
        from rmb_peer.gossip.closed import ClosedTopics, read_tickets

        return ClosedTopics(read_tickets(self.topic_ticket_file), topic_members(self.topic_members, self.group))

    def order_socket(self) -> Path | None:
        """Where the px member listens, now or later.

        Raises:
            WrongSetting: its configuration file cannot be used.
        """
        with suppress(OSError):  # reading it as a file says why
            if self.order is None or self.order.suffix == ".sock" or self.order.is_socket():
                return self.order
        from rmb_peer.px.settings import read_settings

        assert self.order is not None
        with _naming("order"):
            return read_settings(self.order).socket

    def _check_order(self) -> None:
        self.order_socket()
        if self.order_groups and self.order is None:
            raise WrongSetting("order_groups", "order-groups needs a px member: give --order CONFIG.json, too")
        if len(self.order_groups) > GROUPS_MAX:
            raise WrongSetting("order_groups", f"order-groups may name {GROUPS_MAX} groups")
        with _naming("order_groups"):
            for group in self.order_groups:
                check_group(group)

    def check(self) -> "GatewayConfig":
        """Return this value if it makes sense.

        Raises:
            BadRequest: names the setting and what it should be.
        """
        if self.key_type not in KEY_TYPES:
            raise WrongSetting("key_type", f"key-type must be one of {', '.join(KEY_TYPES)}, not {self.key_type!r}")
        if not 1 <= len(self.relay) <= RELAYS_MAX:
            raise WrongSetting("relay", f"the number of relays should not exceed {RELAYS_MAX}, and there must be one")
        with _naming("relay"):
            for url in self.relay:
                relay_of_url(url)
        if len(set(self.relay)) != len(self.relay):
            raise WrongSetting("relay", "a relay is listed twice")
        if self.most_format not in (1, 2):
            raise WrongSetting("most_format", f"most-format must be 1 or 2, not {self.most_format}")
        if not 1 <= self.least_format <= self.most_format:
            raise WrongSetting("least_format", "least-format must be 1 or 2, and not above most-format")
        if self.workers > WORKERS_MAX:
            raise WrongSetting("workers", f"workers must be at most {WORKERS_MAX}, not {self.workers}")
        if self.message_bytes_max < MESSAGE_BYTES_MIN:
            least = f"at least {MESSAGE_BYTES_MIN}; the default is {MESSAGE_BYTES_MAX}"
            raise WrongSetting("message_bytes_max", f"message-bytes-max is a number of bytes, {least}")
        if self.log_format not in get_args(LogFormat):
            known = ", ".join(get_args(LogFormat))
            raise WrongSetting("log_format", f"log-format must be one of {known}, not {self.log_format!r}")
        with _naming("group"):
            Access.read((), (), self.group)
        with _naming("allow"):
            Access.read(self.allow, (), self.group)
        with _naming("deny"):
            Access.read((), self.deny, self.group)
        with _naming("topic_members"):
            topic_members(self.topic_members, self.group)
        if not 1 <= self.sender_share <= 100:
            raise WrongSetting(
                "sender_share", f"sender-share must be a percentage from 1 to 100, not {self.sender_share}"
            )
        if self.http is not None:
            with _naming("http", f"http must be HOST:PORT or PORT, not {self.http[:80]!r}"):
                listen_address(self.http)
        if self.substrate:
            with _naming("substrate"):
                check_node_urls(self.substrate)
            if self.registry is not None:
                raise WrongSetting("registry", "give either --substrate or --registry, not both")
        self._check_order()
        store, _, port = self.redis.partition(":")
        if store == "embedded":
            if port not in ("", SOCKET_ONLY) and not (port.isascii() and port.isdigit() and int(port[:6]) <= PORT_MAX):
                raise WrongSetting(
                    "redis", f"redis must be embedded or embedded:PORT (or embedded:socket), not {self.redis!r}"
                )
        else:
            with _naming("redis", f"redis must be {FORMS}, or embedded[:PORT]"):
                normal_url(self.redis)
        return self


def config_of(layers: Iterable[tuple[str, Mapping[str, Any]]]) -> GatewayConfig:
    """The configuration that layers of settings amount to; see `merge_layers`.

    Args:
        layers: where settings come from, for error texts, and the settings by name, with `-` or `_`; the later wins.

    Raises:
        BadRequest: an unknown name, or a value that cannot be used; the text names the setting and its layer.
    """
    return settled(layers)[0]


def settled(layers: Iterable[tuple[str, Mapping[str, Any]]]) -> tuple[GatewayConfig, Mapping[str, str]]:
    """The same, and the layer that each setting comes from."""
    checked = [(origin, _checked(settings, origin)) for origin, settings in layers]
    merged = merge_layers(_DEFAULTS, checked, [("registry", "substrate")])
    try:
        return GatewayConfig(**vars(merged.values)).check(), merged.origins
    except WrongSetting as error:
        raise BadRequest(f"{merged.origins[error.name]}: {error}") from None


def read_config_file(path: Path) -> dict[str, Any]:
    """The settings in a TOML file.

    Raises:
        BadRequest: it cannot be read; says where.
    """
    try:
        settings = {name.strip().lower(): value for name, value in read_toml(path).items()}
    except OSError as error:
        raise BadRequest(f"cannot read the configuration {path}: {error.strerror}") from None
    except ValueError as error:
        raise BadRequest(f"the configuration {path} {error}") from None
    if "mnemonic" in settings:
        raise BadRequest(f"{path}: put the mnemonic into a file of its own and name it with mnemonic-file")
    settings.pop("bridge", None)  # of `rmb-peer bridge`, which shares the file
    return settings


def _checked(settings: Mapping[str, Any], origin: str) -> dict[str, Any]:
    """Settings by the names of the fields, each of its field's type. What is left empty has its default."""
    checked: dict[str, Any] = {}
    for given_name, value in settings.items():
        name = given_name.strip().replace("-", "_").lower()
        if name not in _KINDS:
            known = ", ".join(sorted(key.replace("_", "-") for key in _KINDS))
            raise BadRequest(f"{origin}: unknown setting {given_name!r}; known are {known}")
        empty = isinstance(value, str) and not plain(value) and name != "data"  # an empty folder is the current one
        if value is None or empty:
            checked[name] = _DEFAULTS[name]
            continue
        expected, read = _KINDS[name]
        try:
            checked[name] = read(value)
        except (TypeError, ValueError):
            raise BadRequest(f"{origin}: {name.replace('_', '-')} must be {expected}") from None
    return checked


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError
    return plain(value)


def _word(value: Any) -> str:
    return keyword(str(value))


def _urls(value: Any) -> tuple[str, ...]:
    if isinstance(value, str) or (isinstance(value, (list, tuple)) and all(isinstance(item, str) for item in value)):
        return several(value)
    raise TypeError


def _relays(value: Any) -> tuple[str, ...]:
    return distinct_relays(map(relay_url, _urls(value)))


def _rules(value: Any) -> tuple[str, ...]:
    """Rules as a list, or in one text with blanks between them; a rule itself may have commas."""
    if isinstance(value, str):
        return tuple(filter(None, (part.strip(",;") for part in plain(value).split())))
    if isinstance(value, (list, tuple)) and all(isinstance(item, str) for item in value):
        return tuple("".join(plain(item).split()) for item in value)
    raise TypeError


def _groups(value: Any) -> tuple[str, ...]:
    """Groups as rules are given, or as a table."""
    if not isinstance(value, dict):
        return _rules(value)
    return tuple(f"{name}={','.join(map(str, ids if isinstance(ids, list) else [ids]))}" for name, ids in value.items())


def access_rules(values: Mapping[str, Any]) -> tuple[Access | None, Access | None]:
    """The `allow` list and the `deny` list of a configuration, each on its own; `None` for an empty one.

    Raises:
        BadRequest: a rule or a group is invalid.
    """
    try:
        allow, deny = _rules(values.get("allow", ())), _rules(values.get("deny", ()))
        groups = _groups(values.get("group", ()))
    except TypeError:
        raise BadRequest("allow, deny, group: expected lists of rules such as 7:vm.*, and a table of groups") from None
    return Access.read(allow, (), groups) if allow else None, Access.read((), deny, groups) if deny else None


def _member_lists(value: Any) -> tuple[str, ...]:
    """As groups are given; in a list or table the name of a topic may have blanks."""
    return tuple(map(_text, value)) if isinstance(value, (list, tuple)) else _groups(value)


def _udp_address(value: Any) -> str:
    return address_text(*listen_address(_address(value)))


def _twins(value: Any) -> tuple[int, ...]:
    texts = value.replace(",", " ").split() if isinstance(value, str) else map(str, value)
    twins = tuple(map(whole_number, (part for text in texts for part in text.replace(",", " ").split())))
    if not all(1 <= twin <= TWIN_ID_MAX for twin in twins):
        raise ValueError
    return twins


def _path(value: Any) -> Path:
    if not isinstance(value, (str, Path)):
        raise TypeError
    return file_path(value)


def _address(value: Any) -> str:
    return str(value) if type(value) is int else _text(value)


_Kind = tuple[str, Callable[[Any], Any]]
"""What a setting must be, and what reads it, or raises `TypeError` or `ValueError`."""

_KIND_OF_TYPE: Mapping[Any, _Kind] = {
    tuple[str, ...]: ("a URL or a list of URLs", _urls),
    tuple[int, ...]: ("a list of twin ids", _twins),
    Path: ("a path", _path),
    Path | None: ("a path", _path),
    int: ("a number, 0 or more", whole_number),
    int | None: ("a number, 0 or more", whole_number),
    bool: ("true or false", switch),
    str: ("a text", _text),
    str | None: ("a text", _text),
    LogFormat: ("a name", _word),
    KeyType: ("a name", _word),
}
_KINDS = {name: _KIND_OF_TYPE[hint] for name, hint in get_type_hints(GatewayConfig).items()} | {
    "relay": ("a URL or a list of URLs", _relays),
    "order_groups": ("a list of names", lambda value: tuple(dict.fromkeys(_urls(value)))),
    "http": ("HOST:PORT or PORT", _address),
    "direct_listen": ("IP:PORT, :PORT or PORT", _udp_address),
    "topic_members": ("a table of topics, such as news = [7, 8]", _member_lists),
    "allow": ("a list of rules, such as 7:vm.*", _rules),
    "deny": ("a list of rules, such as 7:vm.*", _rules),
    "group": ("a table of groups, such as friends = [7, 8]", _groups),
}
"""By the name of the setting."""

_DEFAULTS = {name: getattr(GatewayConfig(), name) for name in _KINDS}
