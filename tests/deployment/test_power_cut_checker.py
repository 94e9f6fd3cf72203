"""The checker of the power cut scenario finds each kind of violation, and excuses only what the manual allows."""

import pytest

from tests.deployment.scenarios.power_cut.checker import FLOWS, UNANSWERED, UNDELIVERED, Boot, Event, check

EARLY, LATE = 2, 4
"""Messages 1 and 2 end before the last sync begins, and 3 and 4 during it."""


def life(flow, number):
    kinds = ("sent", "acknowledged", "delivered", "ended")
    return [Event(kind, flow, number) for kind in kinds[: 3 if flow in ("px", "bridge") else 4]]


def history(*, strict):
    early, late = ([e for n in numbers for flow in FLOWS for e in life(flow, n)] for numbers in ((1, 2), (3, 4)))
    boot = Boot(strict, [*early, Event("syncing"), *late, Event("synced"), Event("syncing")])
    stored = {flow: {"delivered": [1, 2, 3, 4]} for flow in FLOWS}
    stored["bridge"]["source"] = [1, 2, 3, 4]
    for flow in ("requests", "durable"):
        stored[flow]["ended"] = [(number, "") for number in (1, 2, 3, 4)]
    return boot, stored


def lose(boot, flow, stored, number):
    stored["delivered"].remove(number)


def lose_response(boot, flow, stored, number):
    stored["ended"].remove((number, ""))


def lose_at_source(boot, flow, stored, number):
    stored["source"].remove(number)


def store_twice(boot, flow, stored, number):
    stored["delivered"].append(number)


def deliver_again(boot, flow, stored, number):
    """The cut has erased the first delivery, so only the host knows of both."""
    boot.events.append(Event("delivered", flow, number))


def respond_twice(boot, flow, stored, number):
    stored["ended"].append((number, ""))


def fail(boot, flow, stored, number):
    stored["ended"][number - 1] = (number, "504")


def overtake(boot, flow, stored, number):
    stored["delivered"][number - 2 : number] = [number, number - 1]


@pytest.mark.parametrize(
    ("flow", "fault", "rule", "default_excuses"),
    [
        *(
            (flow, fault, rule, {LATE})
            for flow in ("requests", "durable")
            for fault, rule in (
                (lose, "delivered, then lost"),
                (lose, "a response without a delivery"),
                (lose_response, "ended, then lost"),
                (lose_response, UNANSWERED),
                (store_twice, "delivered twice"),
                (deliver_again, "delivered twice"),
                (respond_twice, "ended twice"),
                (fail, "error"),
                (overtake, "out of order"),
            )
        ),
        ("px", lose, UNDELIVERED, set()),
        ("px", store_twice, "delivered twice", set()),
        ("px", overtake, "out of order", set()),
        ("bridge", lose_at_source, "lost by the source", {EARLY, LATE}),
        ("bridge", lose, UNDELIVERED, set()),
        ("bridge", store_twice, "stored twice", set()),
        ("bridge", overtake, "out of order", set()),
    ],
)
def test_a_violation_is_found_unless_the_default_allows_it(flow, fault, rule, default_excuses):
    for strict in (True, False):
        for number in (EARLY, LATE):
            boot, stored = history(strict=strict)
            assert not check([boot], stored).violations
            fault(boot, flow, stored[flow], number)
            result, name = check([boot], stored), f"{flow}: {rule}"
            is_excused = not strict and number in default_excuses
            assert (name in result.violations, name in result.excused) == (not is_excused, is_excused)


def test_a_message_that_was_safe_must_end_although_the_cut_interrupted_it():
    boot, stored = history(strict=False)
    boot.events[:0] = life("durable", 5)[:2]
    result = check([boot], stored)
    assert result.violations == {f"durable: {UNANSWERED}": [5]} and not result.settled
    assert boot.in_flight("durable") == {5}


def test_the_host_may_miss_the_last_lines_but_a_torn_write_is_no_message():
    boot, stored = history(strict=True)
    stored["durable"]["delivered"].append(5)
    assert not check([boot], stored).violations
    stored["durable"]["delivered"].append(-1)
    assert check([boot], stored).violations["durable: never sent"] == [-1]
