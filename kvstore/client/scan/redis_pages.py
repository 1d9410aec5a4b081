"""Recognizes the keys in which a Redis gateway keeps the contents of large collections."""

import re
from typing import Final

REDIS_PAGES: Final = b"/\xff\xff"
"""Ends the prefix of the pages of a Redis database's large collections."""
REDIS_PAGE: Final = re.compile(REDIS_PAGES + rb"[pogl](\{[^}]+\}[0-9a-f]{24})")
"""The kind of such a key and its collection's id. A user's binary key may have the prefix too."""
