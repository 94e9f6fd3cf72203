"""The JSON codec for topics, used by programs and the gateway (schemas/topic_*.schema.json)."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

import orjson

from rmb_peer.protocol.address import TWIN_ID_MAX
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.names import check_topic
from rmb_peer.protocol.site_names import names_a_site, split_sites
from rmb_peer.queues import keys
from rmb_peer.queues.codec import base64_text, json_fields, lenient_json, plain_json, short_form
from rmb_peer.queues.codec.oversized import oversized

API_VERSION = 1
TWINS_MAX = 1000
"""Maximum number of twin ids in a subscription's publisher filter (`from`) or in the bootstrap peers (`via`)."""
HISTORY_MAX = 256
"""Maximum number of past messages that a subscription may request (`last`).

Peers send this many to a gateway that joins the topic.
"""

_MISSED = b',"missed":'
_ADDRESS = ("top", "ret", "ref")

Parsed = TypeVar("Parsed")


class InvalidTopicRequest(BadRequest):
    """A program pushed an invalid publication or subscription.

    Attributes:
        topic: the topic; empty if it could not be extracted.
        reply_to: the program's `ret` list, if it could be extracted.
        reference: the program's own `ref`, if it could be extracted.
    """

    def __init__(self, text: str, topic: str | None, reply_to: str | None, reference: str | None) -> None:
        super().__init__(text)
        self.topic = topic or ""
        self.reply_to = reply_to
        self.reference = json_fields.returnable(reference)


class TooLarge(InvalidTopicRequest):
    """A publication exceeds the size limit for topic messages."""

    code = 413


class SubscriptionInterrupted(BadRequest):
    """Error for a subscriber that may have missed messages: its subscription expired, or Redis lost entries."""

    code = 410


class NewPublication(NamedTuple):
    """A program's request to publish a message to a topic.

    Attributes:
        reference: the program's own id for this request, which the gateway copies into its response.
        topic: the topic's name.
        data: the payload.
        schema: the payload's content type.
        reply_to: the Redis list for the gateway's confirmation or error, if the program wants a response.
        via: twins that are already members of the topic, through which the gateway can join it.
        via_names: further such twins, by site name.
    """

    reference: str | None
    topic: str
    data: bytes
    schema: str | None
    reply_to: str | None
    via: tuple[int, ...] = ()
    via_names: tuple[str, ...] = ()


class Subscription(NamedTuple):
    """A program's request to subscribe to a topic.

    Attributes:
        reference: if set, the list receives a confirmation once the subscription is active.
        topic: the topic's name.
        list_name: the list that receives the messages.
        last: the number of past messages to deliver first.
        authors: deliver only messages from these publishers; all if empty.
        durable: fetch messages that were published while the gateway was down.
        lives_s: expiry in seconds unless renewed; 0 unsubscribes; `None` never expires.
        via: bootstrap peers, that is, twins that are members of the topic.
        via_names, author_names: further entries of `via` and `authors`, by site name.
    """

    reference: str | None
    topic: str
    list_name: str
    last: int = 0
    authors: frozenset[int] = frozenset()
    durable: bool = True
    lives_s: int | None = None
    via: tuple[int, ...] = ()
    via_names: tuple[str, ...] = ()
    author_names: tuple[str, ...] = ()


class TopicEntry(NamedTuple):
    """A topic message, or a notice from the gateway, that a subscriber has popped from its Redis list.

    See schemas/topic_message.schema.json for the fields.
    """

    reference: str | None
    topic: str
    source: str
    number: int
    data: bytes | None
    schema: str | None
    now_s: int
    error: tuple[int, str] | None
    missed: tuple[int, int] | None
    run: int = 0
    restarted: bool = False
    warning: str | None = None


def read_publication(raw: bytes) -> NewPublication:
    """Parse a publication pushed to `msgbus.system.publish`.

    Raises:
        InvalidTopicRequest: the publication is invalid; the message names the field.
    """
    return _read(raw, _publication)


def read_subscription(raw: bytes) -> Subscription:
    """Parse a subscription pushed to `msgbus.system.subscribe`.

    Raises:
        InvalidTopicRequest: the subscription is invalid; the message names the field.
    """
    return _read(raw, _subscription)


def write_subscription(subscription: Subscription) -> bytes:
    """Serialise a subscription as the JSON that a program pushes to `msgbus.system.subscribe`."""
    reference, topic, list_name, last, authors, durable, lives_s, via, via_names, author_names = subscription
    fields = {"ver": API_VERSION, "ref": reference, "top": topic, "ret": list_name, "last": last}
    more = {"from": [*sorted(authors), *author_names], "durable": durable, "exp": lives_s, "via": (*via, *via_names)}
    return orjson.dumps(fields | more)


def write_publication(publication: NewPublication) -> bytes:
    """Serialise a publication as the JSON that a program pushes to `msgbus.system.publish`."""
    reference, topic, data, schema, reply_to, via, via_names = publication
    fields = {"ver": API_VERSION, "ref": reference, "top": topic, "dat": base64_text.encode(data)}
    return orjson.dumps(fields | {"shm": schema, "ret": reply_to, "via": (*via, *via_names)})


def topic_message(
    topic: str,
    *,
    source: str,
    number: int,
    data: bytes | None = None,
    schema: str | None = None,
    now_s: int = 0,
    reference: str | None = None,
    error: tuple[int, str] | None = None,
    run: int = 0,
    warning: str | None = None,
) -> bytes:
    """Serialise a topic message for a subscriber's list, leaving the last JSON field unfinished.

    The result ends with `"missed":`. That field's value is the range of lost sequence numbers, or null. `complete` or
    `topic_deliver.lua` appends the value and the closing brace.
    """
    fields = {
        "ver": API_VERSION,
        "ref": reference,
        "top": topic,
        "src": source,
        "run": run,
        "num": number,
        "dat": None if data is None else base64_text.encode(data),
        "shm": schema,
        "now": now_s,
        "err": None if error is None else {"code": error[0], "message": error[1]},
    }
    if warning is not None:
        fields["warning"] = warning
    return plain_json.with_declared_json(orjson.dumps(fields), data, schema)[:-1] + _MISSED


async def with_large_json(message: bytes, data: bytes, has_room: Callable[[int], Awaitable[bool]]) -> bytes:
    """Like `plain_json.with_large_json`, for a `topic_message`."""
    whole = message.removesuffix(_MISSED) + b"}"
    return (await plain_json.with_large_json(whole, data, lambda size: has_room(size + len(_MISSED))))[:-1] + _MISSED


def charged_size(message: bytes) -> int:
    """Return the size of a `topic_message` without `json` or `json_omitted`, which count against no quota."""
    at = message.find(b',"json')
    return len(message) if at < 0 else at + len(_MISSED)


def read_message(raw: bytes) -> TopicEntry:
    """Parse an entry that the gateway pushed to a subscriber's list.

    Raises:
        BadRequest: the entry is malformed.
    """
    fields = json_fields.object_of(raw)
    missed = fields.get("missed")
    return TopicEntry(
        json_fields.optional_text(fields, "ref"),
        json_fields.text(fields, "top"),
        json_fields.text(fields, "src"),
        json_fields.integer(fields, "num", json_fields.U64_MAX),
        None if fields.get("dat") is None else json_fields.payload(fields),
        json_fields.optional_text(fields, "shm"),
        json_fields.integer(fields, "now", json_fields.U64_MAX),
        json_fields.error_of(fields),
        (int(missed[0]), int(missed[1])) if isinstance(missed, list) and len(missed) == 2 else None,
        json_fields.integer(fields, "run", json_fields.U64_MAX) if "run" in fields else 0,
        fields.get("restarted") is True,
        json_fields.optional_text(fields, "warning"),
    )


def complete(message: bytes) -> bytes:
    """Finish the incomplete JSON from `topic_message`: set `missed` to null (no lost messages) and close the object."""
    return message + b"null}"


def _read(raw: bytes, make: Callable[[dict[str, Any]], Parsed]) -> Parsed:
    fields = None
    try:
        fields = json_fields.object_of(raw)
        return make(short_form.long_form(fields, raw))
    except BadRequest as error:
        fields = fields or lenient_json.object_of(raw)
        if fields is None:
            if left := oversized(raw):
                topic, reply_to, reference = (lenient_json.readable(left.fields.get(name)) for name in _ADDRESS)
                raise TooLarge(left.text, topic, _not_own(reply_to), reference) from None
            topic, reply_to, reference = (lenient_json.find_text(raw, name) for name in _ADDRESS)
            raise InvalidTopicRequest(str(error), topic, _not_own(reply_to), reference) from None
    try:
        return make(lenient_json.topic_fields(short_form.long_form(fields, raw)))
    except BadRequest as error:
        topic, reply_to, reference = (lenient_json.readable(fields.get(name)) for name in _ADDRESS)
        raise InvalidTopicRequest(str(error), topic, _not_own(reply_to), reference) from None


def _publication(fields: dict[str, Any]) -> NewPublication:
    via, via_names = _sites(fields, "via")
    return NewPublication(
        reference=json_fields.reference(fields),
        topic=_topic(fields),
        data=json_fields.payload(fields),
        schema=json_fields.optional_text(fields, "shm"),
        reply_to=_list(json_fields.optional_text(fields, "ret")),
        via=via,
        via_names=via_names,
    )


def _subscription(fields: dict[str, Any]) -> Subscription:
    list_name = _list(json_fields.text(fields, "ret"))
    if not list_name:
        raise BadRequest("`ret` must name a list of your own")
    last = fields.get("last") or 0
    if type(last) is not int or not 0 <= last <= HISTORY_MAX:
        raise BadRequest(f"`last` must be an integer from 0 to {HISTORY_MAX}")
    durable = True if fields.get("durable") is None else fields["durable"] or False
    if type(durable) is not bool:
        raise BadRequest("`durable` must be true or false")
    lives_s = None if fields.get("exp") is None else json_fields.integer(fields, "exp", json_fields.U32_MAX)
    (authors, author_names) = _sites(fields, "from")
    (via, via_names) = _sites(fields, "via")
    return Subscription(
        reference=json_fields.reference(fields),
        topic=_topic(fields),
        list_name=list_name,
        last=last,
        authors=frozenset(authors),
        durable=durable,
        lives_s=lives_s,
        via=via,
        via_names=via_names,
        author_names=author_names,
    )


def _topic(fields: dict[str, Any]) -> str:
    name = json_fields.text(fields, "top")
    check_topic(name)
    return name


def _sites(fields: dict[str, Any], name: str) -> tuple[tuple[int, ...], tuple[str, ...]]:
    twins = fields.get(name) or []
    if (
        not isinstance(twins, list)
        or len(twins) > TWINS_MAX
        or not all((type(twin) is int and 1 <= twin <= TWIN_ID_MAX) or names_a_site(twin) for twin in twins)
    ):
        raise BadRequest(f"`{name}` must be a list of at most {TWINS_MAX} twin ids or site names")
    return split_sites(twins) if twins else ((), ())


def _list(name: str | None) -> str | None:
    if name is not None and _is_own(name):
        raise BadRequest("`ret` must not name a queue of the gateway itself")
    return name


def _not_own(name: str | None) -> str | None:
    return None if name is None or _is_own(name) else name


def _is_own(name: str) -> bool:
    return name.startswith((keys.OWN_PREFIX, "msgbus.system."))
