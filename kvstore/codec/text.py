"""Bytes as text and back: in JSON, and in cells of tables.

In JSON, bytes that are UTF-8 are a string, and any others {"base64": "…"}.
"""

from __future__ import annotations

TYPE_CHECKING = False  # see kvstore/cli/fast/run.py
if TYPE_CHECKING:
    from typing import Final


JsonText = str | dict[str, str]
LAYOUT_CONTROLS: Final = (
    "\u061c\u200e\u200f\u2028\u2029\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
)
"""Characters beyond the control codes that break a line, or reverse the text after them."""
_CONTROLS: Final = {c: f"\\x{c:02x}" for c in (*range(32), 127, *range(128, 160))} | {
    ord(c): f"\\u{ord(c):04x}" for c in LAYOUT_CONTROLS
}


def to_json(data: bytes) -> JsonText:
    """`data` as it stands in JSON."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        import base64  # noqa: PLC0415 - most commands start faster without

        return {"base64": base64.b64encode(data).decode("ascii")}


def from_json(value: object, name: str) -> bytes:
    """The bytes that `to_json` made `value` of; raises ValueError that names `name`."""
    match value:
        case str():
            try:
                return value.encode()
            except UnicodeEncodeError:
                raise ValueError(f"{name} has half of a surrogate pair") from None
        case {"base64": str(encoded), **others} if not others:
            import base64  # noqa: PLC0415

            try:
                return base64.b64decode(encoded, validate=True)
            except ValueError:
                raise ValueError(f"{name} is not valid base64") from None
    raise ValueError(f'{name} is neither a string nor {{"base64": "…"}}')


def to_cell(data: bytes) -> str:
    """`data` for people: what is not text, would move the cursor or reorder text, is escaped."""
    return data.decode(errors="backslashreplace").translate(_CONTROLS)
