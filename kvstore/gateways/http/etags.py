"""ETags, which name a revision of a key in one cluster.

A new cluster counts revisions from the start. Without the cluster's name, an old ETag could match
a value that its holder has never seen.
"""

import re
from dataclasses import dataclass
from hashlib import sha256
from typing import Final, Self

from kvstore import ConditionFailed, InvalidArgument

ANY: Final = "*"
ETAG_PATTERN: Final = r'(?:W/)?("[!#-~]*")'
"""Proxies that compress a response add `W/`. The ETag still names the same revision."""
_ETAG: Final = re.compile(ETAG_PATTERN)
_ETAG_LIST: Final = re.compile(rf"[ \t,]*{ETAG_PATTERN}(?:[ \t]*,[ \t,]*{ETAG_PATTERN})*[ \t,]*")
"""Empty elements are allowed (RFC 9110, 5.6.1.2). An empty list is not: it may be an accident."""
_OWN_ETAG: Final = re.compile(r'"([0-9a-f]+)-([1-9][0-9]{0,18})"')


@dataclass(frozen=True, slots=True)
class ETags:
    """Converts between the revisions of one cluster and ETags."""

    cluster: str

    @classmethod
    def of_cluster(cls, cluster_id: str) -> Self:
        """Returns the converter for the cluster with this id."""
        return cls(sha256(cluster_id.encode()).hexdigest()[:12])

    def format(self, revision: int) -> str:
        """Returns the ETag of `revision`, with its quotes."""
        return f'"{self.cluster}-{revision}"'

    def revision(self, etag: str) -> int:
        """Returns the revision in `etag`. Raises ConditionFailed if no key can have that ETag."""
        found = _OWN_ETAG.fullmatch(etag)
        if found is None or found[1] != self.cluster:
            raise ConditionFailed(f"the ETag {etag} is not from this cluster: read the key again")
        return int(found[2])


def parse_etags(name: str, text: object) -> list[str]:
    """Returns the ETags in the header or field `name`, or [ANY]. Raises InvalidArgument."""
    if text == ANY:
        return [ANY]
    if not isinstance(text, str) or not _ETAG_LIST.fullmatch(text):
        raise InvalidArgument(f"{name} is malformed: give the ETag as received, with its quotes")
    return _ETAG.findall(text)
