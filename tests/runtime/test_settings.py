"""Layers of settings: the later wins, and what excludes each other is resolved between layers."""

from argparse import ArgumentParser

from rmb_peer.runtime.configuration.settings import merge_layers, read_flags

DEFAULTS = {"a": 1, "b": None, "c": None}


def test_the_later_layer_wins() -> None:
    """A value of `None` is one, too; the origin is the last layer that set it."""
    settings = merge_layers(DEFAULTS, [("file", {"a": 2, "b": 3}), ("flag", {"a": None})])
    assert vars(settings.values) == {"a": None, "b": 3, "c": None}
    assert settings.origins == {"a": "flag", "b": "file", "c": "default"}


def test_of_two_that_exclude_each_other_the_later_layer_holds() -> None:
    """Within one layer both stay, for the caller to refuse."""
    layers = [("file", {"b": 1}), ("environment", {"c": 2})]
    settings = merge_layers(DEFAULTS, layers, [("b", "c")])
    assert (vars(settings.values), settings.origins["b"]) == ({"a": 1, "b": None, "c": 2}, "default")
    both = merge_layers(DEFAULTS, [*layers, ("flag", {"b": 3, "c": 4})], [("b", "c")])
    assert (both.values.b, both.values.c) == (3, 4)


def test_only_what_a_command_line_says_is_read() -> None:
    """Whatever the kind of the flag, its default does not count as said."""
    parser = ArgumentParser()
    parser.add_argument("--text", default="x")
    parser.add_argument("--on", action="store_true")
    parser.add_argument("--more", action="append")
    parser.add_argument("-v", action="count", default=0)
    assert read_flags(parser, []) == {}
    assert read_flags(parser, ["--text", "x", "--on", "--more", "1", "--more", "2", "-vv"]) == {
        "text": "x",
        "on": True,
        "more": ["1", "2"],
        "v": 2,
    }
