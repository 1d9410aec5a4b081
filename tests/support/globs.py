"""A plain recursive matcher with Redis's rules, and drawn patterns, as an oracle for `match`."""

from functools import cache

TOKENS = {
    b"a": b"a",
    b"b": b"b",
    b"/": b"/",
    b"\xff": b"\xff",
    b"{t}": None,
    b"\\*": b"*",
    b"?": bytes(range(256)),
    b"[ab]": b"ab",
    b"[b-a]": b"ab",
    b"[^a]": bytes(range(256)).replace(b"a", b""),
    b"[]": b"",
    b"*": None,
}
"""Each part of a pattern, with the bytes that it matches if it matches just one."""


@cache
def matches(tokens, name):
    if not tokens:
        return not name
    first, rest = tokens[0], tokens[1:]
    if first == b"*":
        return any(matches(rest, name[at:]) for at in range(len(name) + 1))
    if TOKENS[first] is None:
        return name.startswith(first) and matches(rest, name[len(first) :])
    return bool(name) and name[0] in TOKENS[first] and matches(rest, name[1:])


def draw_tokens(random):
    likely = [b"*"] * 8 + [b"a", b"b", b"/"] * 2
    return tuple(random.choices([*TOKENS, *likely], k=random.randint(1, 4)))
