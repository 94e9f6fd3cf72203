"""Extra arguments of botocore calls. Conditions are set here, because older versions of botocore lack some of them."""

from typing import Any

CONDITION = "WriteCondition"
"""The name of an extra argument of each botocore call: a dictionary of headers. The call's context has it too."""

ANONYMOUS = "Anonymous"
"""If this argument is true, the request is sent without a login."""

PACKED = "Packed"
"""If this argument is true, the request accepts gzip, so that the server does not unpack the object."""


def allow_conditions(client: Any) -> None:
    """Let the calls of the botocore client `client` accept the arguments `CONDITION`, `ANONYMOUS` and `PACKED`."""
    events = client.meta.events
    events.register("before-parameter-build.s3", _move_to_context)
    events.register("before-call.s3", _add_headers)
    events.register_first("choose-signer.s3", _choose_signer)
    events.register_last("request-created.s3", _accept_gzip)  # after the signature, because proxies rewrite it


def _move_to_context(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    context[CONDITION] = params.pop(CONDITION, {})
    for switch in (ANONYMOUS, PACKED):
        context[switch] = params.pop(switch, False)


def _add_headers(params: dict[str, Any], context: dict[str, Any], **_: Any) -> None:
    params["headers"].update(context[CONDITION])


def _choose_signer(context: dict[str, Any], **_: Any) -> Any:
    from botocore import UNSIGNED

    return UNSIGNED if context.get(ANONYMOUS) else None


def _accept_gzip(request: Any, **_: Any) -> None:
    if request.context.get(PACKED):
        request.headers["Accept-Encoding"] = "gzip"
