"""What stores answer, in the words of every version."""

import pytest
from redis import exceptions

from rmb_peer.queues.database.large_values import GONE
from rmb_peer.store.errors import StoreCause, error_of, reason_of, store_cause

IN_SCRIPT = "ERR Error running script (call to f_f89c47): @user_script:38: "
"""What Redis 6.2 puts before an error that ends a script."""


@pytest.mark.parametrize(
    ("answer", "kind", "text"),
    [
        ("OOM command not allowed", exceptions.OutOfMemoryError, "command not allowed"),
        (f"{IN_SCRIPT}@user_script: 38: -OOM command not allowed", exceptions.OutOfMemoryError, "command not allowed"),
        (f"{IN_SCRIPT}@user_script: 38: -READONLY You can't write", exceptions.ReadOnlyError, "You can't write"),
        (f"{IN_SCRIPT}WRONGTYPE Operation", exceptions.ResponseError, "WRONGTYPE Operation"),
        (f"{IN_SCRIPT}The user executing the script can't run", exceptions.NoPermissionError, "The user executing"),
        ("ERR The user executing the script can't access", exceptions.NoPermissionError, "The user executing"),
        ("ERR ACL failure in script: User x", exceptions.NoPermissionError, "ACL failure in script: User x"),
        ("ERR value is not an integer", exceptions.ResponseError, "value is not an integer"),
    ],
)
def test_an_error_in_a_script_is_the_error_itself(answer: str, kind: type[Exception], text: str) -> None:
    """It is the same, whatever the version of the server."""
    error = error_of(answer)
    assert type(error) is kind
    assert str(error).startswith(text)


def test_a_login_that_fails_says_what_to_change() -> None:
    """A missing password and a wrong one are no store that is away."""
    assert "redis://:PASSWORD@" in reason_of(error_of("NOAUTH Authentication required."))
    assert "redis://:PASSWORD@" in reason_of(
        error_of("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH")
    )
    assert "%25" in reason_of(error_of("WRONGPASS invalid username-password pair or user is disabled."))
    assert reason_of(exceptions.ConnectionError()) == "no answer"


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ("BUSY Redis is busy running a script", StoreCause.BUSY),
        ("NOREPLICAS Not enough good replicas to write.", StoreCause.NO_REPLICAS),
        (f"{GONE} the value is missing", StoreCause.LARGE_VALUE_GONE),
        (f"{IN_SCRIPT}WRONGTYPE Operation", StoreCause.WRONG_TYPE),
        ("ERR unknown command 'WAIT', with args beginning with: 'out of range'", StoreCause.UNKNOWN_COMMAND),
        ("ERR DB index is out of range", StoreCause.NO_DATABASE),
        ("ERR bit offset is not an integer or out of range", StoreCause.OUT_OF_RANGE),
        ("ERR no such key: BUSY", StoreCause.OTHER),
    ],
)
def test_causes(answer: str, cause: StoreCause) -> None:
    assert store_cause(error_of(answer)) is cause
