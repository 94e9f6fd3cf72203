"""The JSON of programs about topics: what is taken, and whom an error reaches."""

import json
from typing import Any

import pytest

from rmb_peer.queues.codec.topic_messages import (
    InvalidTopicRequest,
    NewPublication,
    Subscription,
    complete,
    read_publication,
    read_subscription,
    topic_message,
    write_publication,
    write_subscription,
)
from tests.support.schemas import SCHEMAS, faults

PUBLICATION = NewPublication("r", "news", b"hello", "text/plain", "mine", (7,))
SUBSCRIPTION = Subscription("r", "news", "mine", 10, frozenset((7, 8)), True, 60, (7,))


def test_what_programs_write_is_read() -> None:
    """There and back, as the contracts say."""
    for written, schema in (
        (write_publication(PUBLICATION), "topic_publication"),
        (write_subscription(SUBSCRIPTION), "topic_subscription"),
    ):
        assert faults(schema, json.loads(written)) == []
    assert read_publication(write_publication(PUBLICATION)) == PUBLICATION
    assert read_subscription(write_subscription(SUBSCRIPTION)) == SUBSCRIPTION


@pytest.mark.parametrize("number", [0, 1])
def test_examples_of_the_contracts_are_read(number: int) -> None:
    """What is shown works."""
    assert read_publication(json.dumps(SCHEMAS["topic_publication"]["examples"][number]).encode()).topic == "news"
    assert read_subscription(json.dumps(SCHEMAS["topic_subscription"]["examples"][number]).encode()).topic == "news"


def test_what_the_gateway_writes_follows_the_contract() -> None:
    """Messages, answers and errors."""
    for message in (
        topic_message("news", source="7", number=1, data=b"x", schema="text/plain", now_s=5),
        topic_message("news", source="7", number=0, reference="r"),
        topic_message("", source="", number=0, error=(400, "why")),
    ):
        document = json.loads(complete(message))
        assert faults("topic_message", document) == []
        assert [key for key in document if key != "run"] == SCHEMAS["topic_message"]["required"]


@pytest.mark.parametrize(("given", "durable"), [({}, True), ({"durable": None}, True), ({"durable": False}, False)])
def test_a_subscription_is_durable_unless_it_declines(given: dict[str, object], durable: bool) -> None:
    wants = read_subscription(json.dumps({"ver": 1, "top": "news", "ret": "mine"} | given).encode())
    assert wants.durable is durable
    assert read_subscription(write_subscription(wants)) == wants


def test_json_of_other_languages() -> None:
    """Numbers as text, one twin instead of a list, base64 with a line end, a byte order mark."""
    fields = {"ver": "1", "top": "news", "dat": "aGVs\nbG8=", "via": 7, "ref": 5}
    assert read_publication(b"\xef\xbb\xbf" + json.dumps(fields).encode()) == NewPublication(
        "5", "news", b"hello", None, None, (7,)
    )
    fields = {"ver": 1, "top": "news", "ret": "mine", "last": "3", "exp": 1.5, "from": ["7"]}
    assert read_subscription(json.dumps(fields).encode()) == Subscription(
        None, "news", "mine", 3, frozenset((7,)), lives_s=2
    )


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"top": ""}, "a topic name must be 1 to"),
        ({"top": None}, "`top` must be a string"),
        ({"last": 257}, "`last` must be an integer from 0 to 256"),
        ({"last": True}, "`last` must be"),
        ({"from": [0]}, "`from` must be a list"),
        ({"via": ["X"]}, "`via` must be a list"),
        ({"durable": "yes"}, "`durable` must be true or false"),
        ({"exp": -1}, "`exp` must be an integer"),
    ],
    ids=str,
)
def test_wrong_subscriptions(change: dict[str, Any], text: str) -> None:
    """The error names the key, and reaches the list of the program."""
    fields = {"ver": 1, "top": "news", "ret": "mine", "ref": "r", **change}
    with pytest.raises(InvalidTopicRequest, match=text) as caught:
        read_subscription(json.dumps(fields).encode())
    assert (caught.value.reply_to, caught.value.reference) == ("mine", "r")


@pytest.mark.parametrize("ret", ["rmb:outbox", "msgbus.system.local", "msgbus.system.publish", "", None])
def test_no_lists_of_the_gateway(ret: str | None) -> None:
    """Neither messages nor errors go to the gateway's own queues."""
    with pytest.raises(InvalidTopicRequest, match="`ret` must") as caught:
        read_subscription(json.dumps({"ver": 1, "top": "news", "ret": ret}).encode())
    assert not caught.value.reply_to


def test_no_json() -> None:
    """The list is found in what is nearly JSON, such as a Python dictionary."""
    with pytest.raises(InvalidTopicRequest) as caught:
        read_publication(b"{'top': 'news', 'ret': 'mine', 'dat': b''}")
    assert (caught.value.topic, caught.value.reply_to) == ("news", "mine")
