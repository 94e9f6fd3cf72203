"""Files that people write: the same text, however it was saved, or a reason that shows nothing of it."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.runtime.files.text_file import NotText, TooLarge, decode_text, read_text_file

ZERO = "a zero byte, as in UTF-16 without a byte order mark; save it as UTF-8"
TEXT = "relay = 'a'\n# Gr\u00f6\u00dfe\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_every_form_is_the_same_text(tmp_path: Path, encoding: str, line_end: str) -> None:
    """With a byte order mark or without, and with any line ends."""
    path = tmp_path / "file"
    path.write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert read_text_file(path, 1000) == TEXT


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"secret\nsecr\xfft", "is not text: line 2: not UTF-8; save it as UTF-8"),
        ("secret\n".encode("utf-16") + b"\x00\xd8", "is not text: line 2: not UTF-8; save it as UTF-8"),
        (b"\xff\xfes", "is not text: line 1: not UTF-8; save it as UTF-8"),
        *(
            (text.encode(encoding), f"is not text: line 1: {ZERO}")
            for text in ("secret", "# only a comment")
            for encoding in ("utf-16-le", "utf-16-be")
        ),
        *(
            (text.encode(), 'is not text: line 2: a typographic quote; replace it with a straight one (")')
            for text in ("\na = \u201cb\u201d", "\na: \u2018b\u2019", 'a = ["b",\n\u201ec\u201c]', "\n- \xabb\xbb")
        ),
    ],
)
def test_what_is_no_text(data: bytes, reason: str) -> None:
    """The line is named, and nothing of the file is shown."""
    with pytest.raises(NotText) as error:
        decode_text(data)
    assert str(error.value) == reason
    assert error.value.__cause__ is None


def test_comments_in_another_encoding() -> None:
    """Older editors of Windows save them so; a value would be a guess."""
    text = decode_text("a = '#1' # Gr\u00f6\u00dfe\r\n# \u00e4\nb = 1\n".encode("cp1252"))
    assert text == "a = '#1' # Gr\ufffd\ufffde\n# \ufffd\nb = 1\n"
    for line in (
        "a = '\u00e4'",
        "a = 'b # \u00e4'",
        "a#\u00e4",
        "a = '''b\t# \u00e4\n'''",
        'a = "\\" # \u00e4"',
        "\u00e4 # b",
    ):
        with pytest.raises(NotText, match="line 2: not UTF-8"):
            decode_text(f"# x\n{line}".encode("cp1252"))


def test_typographic_quotes_in_strings_comments_and_words_stay() -> None:
    text = "a = 'b: \u201cc\u201d' # d = \u201ce\u201d\nf: it\u2019s\n7,\u201cBob\u201d"
    assert decode_text(text.encode()) == text


def test_the_limit(tmp_path: Path) -> None:
    """The limit itself is allowed."""
    path = tmp_path / "file"
    path.write_bytes(b"12345")
    assert read_text_file(path, 5) == "12345"
    with pytest.raises(TooLarge, match="is larger than 4 bytes"):
        read_text_file(path, 4)


def test_lone_bytes_can_be_kept() -> None:
    """For formats whose names are bytes."""
    assert decode_text(b"\xef\xbb\xbfa\xff\r\n", "surrogateescape").encode("utf-8", "surrogateescape") == b"a\xff\n"


@pytest.mark.slow
@given(
    st.text(
        st.characters(exclude_categories=["Cs", "Pi", "Pf", "Ps"], exclude_characters="\0\ufeff\ufffd\r"), min_size=1
    )
)
def test_no_text_is_misread(text: str) -> None:
    """Whatever it holds, in each encoding that a file can say."""
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert decode_text(text.encode(encoding)) == text


@given(st.binary())
def test_noise(data: bytes) -> None:
    """Any bytes are a text or a reason."""
    try:
        decode_text(data)
    except NotText as error:
        assert str(error).startswith("is not text: ")
