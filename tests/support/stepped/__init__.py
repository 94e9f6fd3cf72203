"""Stories: tests of whole networks on a stepped clock. `tests/support/README.md` describes them."""
