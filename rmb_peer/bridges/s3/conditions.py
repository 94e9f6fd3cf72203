"""Conditional S3 writes. The headers are set here, because older versions of botocore lack some of them."""

from typing import Any

CONDITION = "WriteCondition"
"""The name of an extra argument of each botocore call: a dictionary of headers. The call's context has it too."""


def allow_conditions(client: Any) -> None:
    """Let the calls of the botocore client `client` accept the argument `CONDITION`."""
    client.meta.events.register("before-parameter-build.s3", _move_to_context)
    client.meta.events.register("before-call.s3", _add_headers)


def _move_to_context(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    context[CONDITION] = params.pop(CONDITION, {})


def _add_headers(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    params["headers"].update(context[CONDITION])
