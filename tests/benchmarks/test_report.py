"""From figures to tables, verdicts and markdown."""

import json
from pathlib import Path

import pytest

from tests.benchmarks.report import BEGIN, END, PAGE, REASON_CHARS_MAX, NoMarkers, main, put, report
from tests.benchmarks.result import Entry, Result, compared
from tests.benchmarks.rounds import with_ratios
from tests.benchmarks.tables import SHAPES, number, tables
from tests.benchmarks.verdicts import verdicts


def request(name: str, in_flight: int, floor_us: float = 300, **more: float) -> Entry:
    figures = {
        "in_flight": in_flight, "payload_bytes": 100, "per_s": 1000, "p50_ms": 1.2, "p99_ms": 3, "gateways_us": 400,
        "relay_us": 50, "valkeys_us": 100, "floor_us": floor_us, "cpu_by_floor": 1.9, "commands": 22, "frames": 0.3,
    }  # fmt: skip
    return Entry("end-to-end", "requests", name, figures | more)


def envelopes(name: str, per_core_s: float, group: str = "envelopes") -> Entry:
    return Entry("relay", group, name, {"per_core_s": per_core_s, "per_s": 1000, "store_us": 0.1})


def result(*entries: Entry) -> Result:
    machine = {"processor": "A & B", "cores": "2", "system": "Linux", "python": "3.11", "aiohttp": "3"}
    return Result("python -m tests.benchmarks", "1 May 2026", machine, 5, 3.0, 0.1, entries=compared(entries))


def judged(*entries: Entry) -> list[tuple[str, bool]]:
    return [(verdict.measured, verdict.met) for verdict in verdicts(result(*entries))]


def test_processor_time_has_to_fit_for_every_payload() -> None:
    """The limit depends on the protocol; one payload that needs more is enough to miss it."""
    assert judged(
        request("sr25519 rmb.2, 256 in flight, 100 B", 256, cpu_by_floor=2.0),
        request("sr25519 rmb.2, 256 in flight, 1 KiB", 256, cpu_by_floor=2.01),
        request("sr25519 rmb.1, 256 in flight, 100 B", 256, cpu_by_floor=2.6),
    ) == [("2.00 (100 B), 2.01 (1 KiB)", False), ("2.60 (100 B)", True)]


@pytest.mark.parametrize(("p50_ms", "met"), [(1.3, True), (1.31, False)])
def test_a_lone_request_may_take_a_millisecond_more_than_the_floor(p50_ms: float, met: bool) -> None:
    """0.3 ms of cryptography allow 1.3 ms."""
    assert [one[1] for one in judged(request("ed25519 rmb.2, 1 in flight, 100 B", 1, p50_ms=p50_ms))] == [met]


def test_the_steps_between_processes_stay_in_their_own_table() -> None:
    hops = [Entry("end-to-end", "hops", str(ms), {"hop_us": 1, "request_ms": ms}) for ms in (0.5, 0.75)]
    [(measured, _)] = judged(request("ed25519 rmb.2, 1 in flight, 100 B", 1), *hops)
    assert measured == "1.20 ms; the floor is 0.30 ms"


@pytest.mark.parametrize(
    ("protocol", "echo", "mine", "met"),
    [
        ("rmb.2", 1_000_000, 50_000, True),  # enough envelopes, whatever the echo does
        ("rmb.2", 100_000, 40_000, True),
        ("rmb.2", 100_000, 39_999, False),
        ("rmb.1", 1_000_000, 50_000, False),
        ("rmb.1", 100_000, 25_000, True),
    ],
)
def test_a_relay_is_compared_with_the_echo(protocol: str, echo: float, mine: float, met: bool) -> None:
    """rmb.2 may reach either of two limits; mailboxes have none."""
    found = judged(envelopes("echo", echo), envelopes(f"{protocol} online", mine), envelopes(f"{protocol} offline", 1))
    assert [one[1] for one in found] == [met]


@pytest.mark.parametrize(("kib", "met"), [(24.0, True), (24.1, False)])
def test_memory_of_a_session(kib: float, met: bool) -> None:
    """24 KiB are allowed."""
    figures = {"sessions": 1000, "kib_each": kib, "mib": 90, "signins_per_s": 400, "processor_percent": 1}
    assert judged(Entry("sessions", "idle sessions", "rmb.1, 1,000 sessions", figures)) == [(f"{kib} KiB", met)]


@pytest.mark.parametrize(("many", "met"), [(90, True), (89, False)])
def test_throughput_beside_many_sessions(many: float, met: bool) -> None:
    """A tenth less than beside few is allowed."""
    few = envelopes("beside 100 sessions", 100, "throughput")
    found = judged(few, envelopes("beside 10,000 sessions", many, "throughput"))
    assert found == [(f"0.{many}", met)]


def test_small_messages_beside_a_large_one() -> None:
    """50 ms are allowed, to every stream but the one that has to wait for the sake of order."""

    def stream(name: str, held_up_ms: float, own: bool = False) -> Entry:
        figures = dict.fromkeys((figure for _, figure in SHAPES["large"].columns), 1.0)
        return Entry("large", "large", f"rmb.2, {name}", figures | {"held_up_ms": held_up_ms, "own": float(own)})

    assert judged(stream("a", 50.0), stream("b", 5.0), stream("c", 900.0, own=True)) == [
        ("50.0 ms (a), 5.00 ms (b)", True)
    ]
    assert judged(stream("a", 50.1)) == [("50.1 ms (a)", False)]


def test_two_relays_are_compared_with_one() -> None:
    """The case with as many in flight is the one that counts."""
    cases = [request(f"{name}, {n} in flight", n) for n in (1, 16) for name in ("one relay", "two relays")]
    entries = [Entry("federation", "federation", one.name, one.figures) for one in cases]
    entries[3] = Entry("federation", "federation", "two relays, 16 in flight", {**entries[3].figures, "p50_ms": 2.2})
    more_ms = [entry.figures["p50_more_ms"] for entry in compared(entries)]
    assert more_ms == pytest.approx([0, 0, 0, 1.0])


def test_json_and_back() -> None:
    """A result survives being written and read."""
    before = result(request("sr25519 rmb.2, 1 in flight, 100 B", 1))
    assert Result.from_json(json.loads(json.dumps(before.as_json()))).as_json() == before.as_json()


@pytest.mark.parametrize("text", ["{}", '{"entries": [{"part": 1}]}', '{"entries": []}', "[]", "nonsense"])
def test_another_file_is_refused(tmp_path: Path, text: str, capsys: pytest.CaptureFixture[str]) -> None:
    """A file that is no result gets an error in one line, not a traceback."""
    (tmp_path / "other.json").write_text(text)
    assert main([str(tmp_path / "other.json")]) == 2
    assert capsys.readouterr().err.startswith("python -m tests.benchmarks.report: ")


def test_the_report_keeps_what_is_written_by_hand(tmp_path: Path) -> None:
    """With --into only what is between the markers changes, however often; the picture lies beside it."""
    curve = [
        Entry("curves", "curve: list", f"{n} in the list", {**request("", n).figures, "x": n}) for n in (1, 16, 256)
    ]
    (tmp_path / "run.json").write_text(json.dumps(result(*curve).as_json()))
    document = tmp_path / "performance.md"
    document.write_text(f"# By hand\n\n{BEGIN}\nold\n{END}\n\n## More by hand\n")
    for _ in range(2):
        assert main([str(tmp_path / "run.json"), "--into", str(document)]) == 0
        before, _, rest = document.read_text().partition(BEGIN)
        written, _, after = rest.partition(END)
        assert (before, after) == ("# By hand\n\n", "\n\n## More by hand\n")
        assert "old" not in written
        assert "| 16 in the list | 400 |" in written
    assert "<svg" in (tmp_path / "curves.svg").read_text()


@pytest.mark.parametrize("document", ["", BEGIN, END, f"{END}\n{BEGIN}", f"{BEGIN}\n{END}\n{BEGIN}\n{END}"])
def test_a_document_without_a_place_is_refused(document: str) -> None:
    """Nothing is overwritten unless both markers are there, once."""
    with pytest.raises(NoMarkers, match="expected"):
        put(document, "text")


def test_a_run_of_some_parts_has_its_own_place() -> None:
    """The other places stay."""
    named = "<!-- begin: written by python -m tests.benchmarks.report --place px -->"
    document = f"{BEGIN}\nall\n{END}\n{named}\nold\n{END}"
    assert put(document, "new", "px") == document.replace("old", "\nnew\n")


def test_the_main_rows_go_to_their_own_place_with_ratios_to_a_baseline(tmp_path: Path) -> None:
    figures = with_ratios({"mib": 90, "percent": 1, "mb_per_day": 0}, {"mib": 100, "percent": 2, "mb_per_day": 0})
    (run := tmp_path / "run.json").write_text(json.dumps(result(Entry("main", "idle", "site", figures)).as_json()))
    (page := tmp_path / "page.md").write_text(PAGE.read_text())
    assert main([str(run), "--into", str(page)]) == 0
    assert "| site | 90.0 | 1.00 | 0.00 |\n|   x baseline | 0.90 | 0.50 | - |" in page.read_text()
    assert page.read_text().partition(BEGIN)[2] == PAGE.read_text().partition(BEGIN)[2]


def test_another_make_is_judged_by_ratios() -> None:
    """Many requests by their number and their processor time, a lone one by its latency."""
    many = {"in_flight": 256, "per_s_by_theirs": 6.0, "gateways_us": 251}
    lone = {"in_flight": 1, "p50_by_theirs": 1.01}
    entries = [Entry("against", "against", f"{one['in_flight']} in flight, 100 B", one) for one in (many, lone)]
    assert judged(*entries) == [("6.00 x", True), ("251 µs", False), ("1.01 x", False)]


def test_our_page_has_a_place() -> None:
    """RESULTS.md has its markers, and the picture lies beside it."""
    assert "new text" in put(PAGE.read_text(), "new text")
    assert (PAGE.parent / "curves.svg").is_file()


def test_the_page_is_what_the_report_writes() -> None:
    """Every table between the markers has the title and the heads that the report gives it."""
    markers = BEGIN, BEGIN.replace(" -->", " --place curves -->")
    written = "".join(PAGE.read_text().partition(marker)[2].partition(END)[0] for marker in markers)
    heads = {
        shape.title: f"| {' | '.join([shape.first, *(head for head, _ in shape.columns)])} |"
        for shape in SHAPES.values()
    }
    sections = [section.split("\n\n")[:2] for section in written.split("\n### ")[1:]]
    assert len(sections) > 5
    assert {title: table.splitlines()[0] for title, table in sections if title != "Targets"}.items() <= heads.items()


def test_the_report_can_be_printed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """With --print no file changes."""
    before = PAGE.read_text()
    (tmp_path / "run.json").write_text(json.dumps(result(request("sr25519 rmb.2, 1 in flight, 100 B", 1)).as_json()))
    assert main([str(tmp_path / "run.json"), "--print"]) == 0
    assert "### Requests end to end" in capsys.readouterr().out
    assert PAGE.read_text() == before


def test_every_group_has_a_table() -> None:
    """Each is shown with all its figures, in markdown and for the terminal."""
    entries = [
        Entry("part", group, "some case", dict.fromkeys((figure for _, figure in shape.columns), 1.0))
        for group, shape in SHAPES.items()
    ]
    found = Result(**{**result().as_json(), "entries": entries})
    for table in tables(found):
        assert [len(row) for row in table.rows] == [len(table.heads)]
    assert [table.title for table in tables(found)] == [shape.title for shape in SHAPES.values()]


def test_what_failed_is_told() -> None:
    """A part that could not be measured is in the report, with the reason."""
    found = result()
    found.failed["large"] = "no answer for 60 s"
    assert "`large` could not be measured: no answer for 60 s" in report(found)
    found.failed["large"] = "log line, " * 1000
    assert len(report(found).splitlines()[-1]) < REASON_CHARS_MAX + 100


def test_numbers() -> None:
    """Three digits at least."""
    assert [number(value) for value in (0.1234, 12.34, 123.4, 12345.6, -15.0)] == [
        "0.12",
        "12.3",
        "123",
        "12,346",
        "-15.0",
    ]
