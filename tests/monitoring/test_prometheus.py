"""The text of metrics: what it says is exact, and an independent parser reads it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from rmb_peer.monitoring.prometheus import family, sample, text_of


@pytest.mark.parametrize(
    ("value", "text"),
    [(0, "0"), (123456789, "123456789"), (1234567.0, "1234567"), (1234567.891, "1234567.891"), (True, "1")],
)
def test_values_keep_their_precision(value: float, text: str) -> None:
    """A counter above a million is not rounded."""
    assert sample("x", {}, value) == f"x {text}"


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from("abc"), st.text(st.characters(exclude_categories=["C", "Z"]))), st.floats())
def test_what_is_written_is_read(labels: dict[str, str], value: float) -> None:
    """Any label, any number."""
    (read,) = text_string_to_metric_families("\n".join([*family("x", "gauge", "Help.", [(labels, value)]), ""]))
    (found,) = read.samples
    assert (read.name, read.type, read.documentation, found.labels) == ("x", "gauge", "Help.", labels)
    assert repr(float(found.value)) == repr(value + 0.0)  # no minus zero


def test_the_process_is_in_every_text() -> None:
    """Memory, CPU and files come from the library."""
    text = text_of(family("x", "counter", "Help.", [])).decode()
    assert text.startswith("# HELP x Help.\n# TYPE x counter\n# HELP process_")
