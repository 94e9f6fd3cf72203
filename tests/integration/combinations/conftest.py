"""The assertions of these tests are in modules that they share."""

import pytest

pytest.register_assert_rewrite(
    *(f"tests.integration.combinations.{name}" for name in ("cells", "features", "machines"))
)
