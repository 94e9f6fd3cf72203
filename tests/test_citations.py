"""Citations such as "spec rmb 5.4" lead to a heading of `docs/protocol/rmb.md`, "C 15" to an item of its checklist."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PROTOCOL = ROOT / "docs" / "protocol"
NAMES = ("rmb", "tfchain", "remaphore", "bao", "sealed", "gossip", "directory")
FOLDERS = ("rmb_peer", "relay", "schemas", "tests", "docs", "examples")
ENDINGS = {".py", ".md", ".proto", ".json", ".lua", ".rs", ".wat", ".go", ".js", ".sh", ".toml", ".yml"}

NUMBER = r"(?:[A-Z]\.?)?\d+(?:\.\d+)*"  # 5.4, A.1, B4
SECTION = rf"(?:appendix )?(?:{NUMBER}|(?<=appendix )[A-Z]\b)"
CITATION = re.compile(rf"\bspec ({'|'.join(NAMES)}),? ({SECTION}(?:(?:, | and | to ){SECTION})*)", re.I)
ITEM = re.compile(r"(?:[(;,] ?|appendix )C (\d+)\b")
HEADING = re.compile(rf"(?m)^#+ (?:Appendix )?({NUMBER}|[A-Z])(?=[.:]? )")


def sections(name: str, text: str) -> Iterator[str]:
    """The sections of one description that a text cites."""
    if not re.search(rf"\bspec\W+{name}", text.lower()):
        return
    joined = re.sub(r"\s*\n\s*(?:(?:#|//|--|\*)\s)?\s*", " ", text)  # a citation may go over the end of a line
    for cited, numbers in CITATION.findall(joined):
        if cited.lower() == name:
            yield from re.findall(rf"{NUMBER}|\b[A-Z]\b", numbers)


@cache
def texts() -> dict[Path, str]:
    """The contents of the files that may have citations."""
    files = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*") if path.suffix in ENDINGS]
    return {
        path: path.read_text(encoding="utf-8", errors="replace")
        for path in [*files, ROOT / "README.md"]
        if path != Path(__file__) and "__pycache__" not in path.parts
    }


def cited_by(find: "re.Pattern[str] | str") -> dict[str, list[str]]:
    """What is cited, and the files that do."""
    found: dict[str, list[str]] = {}
    for path, text in texts().items():
        for section in set(sections(find, text) if isinstance(find, str) else find.findall(text)):
            found.setdefault(section, []).append(str(path.relative_to(ROOT)))
    return found


@pytest.mark.ci_rows("sealed")
@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_every_citation_finds_its_section(name: str) -> None:
    """Whoever reads the code can read the rule."""
    page = PROTOCOL / f"{name}.md"
    if not page.exists():
        pytest.skip(f"docs/protocol/{name}.md is not written yet")
    headings = set(HEADING.findall(page.read_text(encoding="utf-8")))
    cited = cited_by(name)
    assert cited
    assert {section: files for section, files in cited.items() if section not in headings} == {}


@pytest.mark.release
def test_every_item_of_the_checklist_that_is_cited_exists() -> None:
    """Tests name the item that they belong to."""
    items = set(re.findall(r"(?m)^\| C (\d+) \|", (PROTOCOL / "rmb.md").read_text(encoding="utf-8")))
    cited = cited_by(ITEM)
    assert cited
    assert {item: files for item, files in cited.items() if item not in items} == {}


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("(spec rmb 5.4)", ["5.4"]),
        ("(spec rmb 6.3, 6.4; C 15)", ["6.3", "6.4"]),
        ("Spec rmb 5.2 to 5.4 say", ["5.2", "5.4"]),
        ("(spec rmb 9, rows 6 to 8)", ["9"]),
        ("(spec rmb 5.7: 40 s)", ["5.7"]),
        ("(spec rmb 7.3, spec tfchain 7)", ["7.3"]),
        ("(spec rmb appendix A.7), (spec rmb, appendix C)", ["A.7", "C"]),
        ("    # that is spec\n    # rmb A.1, A.2 and 3", ["A.1", "A.2", "3"]),
        ("spec rmb has it, spec bao B4", []),
    ],
)
def test_forms_of_citations(text: str, found: list[str]) -> None:
    """All that occur are understood."""
    assert list(sections("rmb", text)) == found
