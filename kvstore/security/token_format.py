"""What a login token looks like. Clients need this, but nothing else of `access`."""

import re
from typing import Final

TOKEN_PREFIX: Final = "kvstore"  # noqa: S105 - by this, tools that look for lost secrets find them
_TOKEN: Final = re.compile(rf"{TOKEN_PREFIX}_([0-9a-f]{{16}})_[A-Za-z0-9_-]{{43}}")


def id_of_token(token: str) -> str:
    """Returns the public part of `token`, or "" if the token is malformed."""
    found = _TOKEN.fullmatch(token)
    return "" if found is None else found[1]
