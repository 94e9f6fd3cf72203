"""Tokens are found in pasted text, with bounded work."""

from rmb_peer.protocol.pasted import CHARS_MAX, PIECES_MAX, TOKENS_MAX, find_tokens, visible


def ends_with_z(text):
    return text if text.endswith("z") else None


def test_each_occurrence_has_a_result():
    assert find_tokens("see Key1ab\n> cz. Or key1de", "key1", ends_with_z) == ["abcz", None]
    assert find_tokens("nothing", "key1", ends_with_z) == []


def test_the_longest_token():
    longest = "a" * (CHARS_MAX - 1) + "z"
    assert find_tokens(" ".join(f"key1{longest}"), "key1", ends_with_z) == [longest]
    assert find_tokens(f"key1a{longest}", "key1", ends_with_z) == [None]


def test_attempts_are_bounded():
    attempts = []
    find_tokens("key1 a " * 10_000, "key1", attempts.append)
    assert len(attempts) <= TOKENS_MAX * (PIECES_MAX + 1)


def test_only_invisible_characters_are_removed():
    assert visible("\ufeffa\u200b-\xadü b") == "a-ü b"
