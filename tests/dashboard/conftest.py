"""The fixture `browser`, which the dashboard's tests share."""

from collections.abc import Iterator

import pytest

from tools.browser import Browser, find_chromium


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    chromium = find_chromium()
    if chromium is None:
        pytest.skip("there is no chromium (apt: chromium)")
    with Browser(chromium) as running:
        yield running
