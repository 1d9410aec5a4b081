"""docs/reference/limits.md has the limits that the code has."""

import re

import pytest

from tools.generate_limits_page import TARGET, TEMPLATE, fill_in


def test_the_page_is_up_to_date() -> None:
    assert TARGET.read_text() == fill_in(TEMPLATE.read_text()), "run `make docs`"


def test_each_row_takes_its_number_from_a_constant() -> None:
    rows = re.findall(r"^\| (?!what |---|\*\*).+? \| (.*)", TEMPLATE.read_text(), re.MULTILINE)
    assert len(rows) > 100
    assert [limit for limit in rows if not limit.startswith("${")] == []


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("${codec.limits.KEY_BYTES_MAX} bytes", "4,096 bytes"),
        ("${codec.limits.KEY_BYTES_MAX} KiB", "4 KiB"),
        ("${codec.steps.HOLD_MS_MAX} minutes", "5 minutes"),
        ("${gateways.redis.scripting.limits.CPU_S_PER_CALL} ms", "0.5 ms"),
        ("${value_bytes} MiB", "1 MiB"),
    ],
)
def test_a_number_is_converted_to_the_unit_after_it(template: str, text: str) -> None:
    assert fill_in(template) == text
