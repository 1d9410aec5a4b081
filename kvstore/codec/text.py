"""Converts bytes to and from text, for JSON and for table cells.

In JSON, valid UTF-8 becomes a string, and any other bytes become {"base64": "…"}.
"""

from typing import Final

JsonText = str | dict[str, str]
LAYOUT_CONTROLS: Final = (
    "\u061c\u200e\u200f\u2028\u2029\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
)
"""Characters other than control codes that break a line or reverse the text after them."""
_CONTROLS: Final = {c: f"\\x{c:02x}" for c in (*range(32), 127, *range(128, 160))} | {
    ord(c): f"\\u{ord(c):04x}" for c in LAYOUT_CONTROLS
}


def to_json(data: bytes) -> JsonText:
    """Returns the JSON value for `data`: a string if it is UTF-8, otherwise a base64 object."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        import base64  # noqa: PLC0415 - most commands start faster without

        return {"base64": base64.b64encode(data).decode("ascii")}


def from_json(value: object, name: str) -> bytes:
    """Reverses `to_json`. Raises a ValueError that mentions `name` if `value` is invalid."""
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


def to_shell_word(data: bytes) -> str:
    """Returns `data` as a word for a shell. Bytes that cannot be displayed need the form $'…'."""
    import shlex  # noqa: PLC0415 - most commands start faster without

    text = to_cell(data)
    if text.encode() == data:
        return shlex.quote(text)
    # Unlike a hexadecimal escape, an octal one has a fixed length in every shell.
    parts = [chr(c) if 32 <= c < 127 and c not in b"'\\!" else f"\\{c:03o}" for c in data]
    return f"$'{''.join(parts)}'"


def prefix_option(prefix: bytes, flag: str = "--prefix") -> str:
    """Returns the option that selects `prefix` in a shell, after a space; nothing for all keys."""
    separator = "=" if prefix.startswith(b"-") else " "  # it could be taken for another option
    return f" {flag}{separator}{to_shell_word(prefix)}" if prefix else ""


def path_argument(path: object) -> str:
    """Returns a path or a URL as an argument for a shell, which no command takes for an option."""
    text = str(path)
    return to_shell_word(f"{'./' * text.startswith('-')}{text}".encode(errors="surrogateescape"))


def instead_of_pattern(pattern: bytes, *, may_match: bool = True) -> str:
    """Returns the option that selects the keys of a `pattern` with a *, after a space. Without
    `may_match`, the command has no --match, and the pattern must end in *."""
    prefix = pattern.rstrip(b"*")
    if may_match and b"*" in prefix:
        return prefix_option(pattern, "--match")
    return prefix_option(prefix) or " --all"


def to_cell(data: bytes) -> str:
    """Returns `data` for display, escaping invalid UTF-8, control codes and layout controls."""
    return data.decode(errors="backslashreplace").translate(_CONTROLS)


def counted(number: int, plural: str, singular: str = "", *, commas: bool = False) -> str:
    """Returns a number with its noun, such as "2 keys" or "1 key". A regular noun needs no
    `singular`. `commas` separate the thousands."""
    noun = (singular or plural.removesuffix("s")) if number == 1 else plural
    return f"{number:,} {noun}" if commas else f"{number} {noun}"
