"""Fencing of S3 writes, for a bridge that must change nothing after it has lost its lease.

S3 cannot check an epoch. So the lease is checked just before each request is sent, including retries. That leaves the
requests of a process that is paused between the check and the send. To cover them, each write to an object is
conditional on the ETag that the object had while the lease was still held. It fails if a successor has written since.
"""

import logging
from collections.abc import Callable
from typing import Any

from rmb_peer.bridges.s3.conditions import CONDITION
from rmb_peer.bridges.s3.listing import confirm_absence
from rmb_peer.runtime.logs import event, get_logger

_OBJECT_WRITES = ("PutObject", "CopyObject", "CompleteMultipartUpload", "DeleteObject")
_NOT_IMPLEMENTED = 501

_LOG = get_logger("bridge")


class LeaseLost(Exception):
    """A request was not sent, because the bridge does not hold its lease."""


class WriteGuard:
    """Handlers for the events of botocore clients. They run in the threads that send the requests."""

    def __init__(self, is_held: Callable[[], bool]) -> None:
        """Create a guard that lets writes pass while `is_held` returns true."""
        self._is_held = is_held
        self._unconditional: set[str] = set()

    def install(self, client: Any) -> None:
        """Guard every write of the botocore client `client`."""

        def add_condition(model: Any, params: dict[str, Any], context: dict[str, Any], **_: Any) -> Any:
            return self._add_condition(client, model.name, params["headers"], context)

        events = client.meta.events
        events.register("before-send.s3", self._check)
        for operation in _OBJECT_WRITES:
            events.register(f"before-parameter-build.s3.{operation}", _note_object)
            events.register(f"before-call.s3.{operation}", add_condition)
            events.register(f"after-call.s3.{operation}", self._note_support)

    def _check(self, request: Any, **_: Any) -> None:
        if request.method not in ("GET", "HEAD") and not self._is_held():
            raise LeaseLost("this bridge has lost its lease")

    def _add_condition(self, client: Any, operation: str, headers: dict[str, str], context: dict[str, Any]) -> Any:
        """Make a write conditional on the object's current ETag. Return a response if there is nothing to send."""
        from botocore.awsrequest import AWSResponse
        from botocore.exceptions import ClientError

        if operation in self._unconditional or context.get(CONDITION):
            return None
        try:
            headers["If-Match"] = client.head_object(**context["object"])["ETag"]
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            if operation == "DeleteObject":  # a late deletion would remove the successor's object
                confirm_absence(context["object"]["Bucket"], context["object"]["Key"], client)
                return AWSResponse("", 204, {}, None), {}
            headers["If-None-Match"] = "*"
        return None

    def _note_support(self, model: Any, http_response: Any, **_: Any) -> None:
        """Stop adding conditions to an operation that the server rejects with them. The caller retries the write."""
        if http_response.status_code == _NOT_IMPLEMENTED and model.name not in self._unconditional:
            self._unconditional.add(model.name)
            text = "the S3 server has no conditional writes: a paused bridge can finish a write after a takeover"
            event(_LOG, logging.WARNING, text, operation=model.name)


def _note_object(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    context["object"] = {"Bucket": params["Bucket"], "Key": params["Key"]}
