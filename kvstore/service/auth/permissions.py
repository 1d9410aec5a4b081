"""What every RPC needs (docs/security.md). One that is missing here stops the node's start.

Keys are looked at where the calls are answered (`key_checks.py`): a user may make any call for
keys, and is answered for its own keys only.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, unique
from typing import Final


@unique
class Need(Enum):
    """What a caller has to be for a call. The values stand in docs/security.md."""

    USER = "a user, or a node"
    """Whoever the cluster knows. Of keys it hears what its roles allow."""
    READ_ALL = "a user who may read all keys"
    ADMIN = "an admin, or a node"
    """Nodes hold all data and decide all else: whoever has a node's key needs no further role."""
    NODE = "a node"


NEEDS: Final[Mapping[str, Need]] = {
    **dict.fromkeys(
        (
            "/kvstore.v1.KV/Batch",
            "/kvstore.v1.KV/Get",
            "/kvstore.v1.KV/Put",
            "/kvstore.v1.KV/Delete",
            "/kvstore.v1.KV/Increment",
            "/kvstore.v1.KV/Append",
            "/kvstore.v1.KV/Touch",
            "/kvstore.v1.KV/Ttl",
            "/kvstore.v1.KV/GetMany",
            "/kvstore.v1.KV/Transaction",
            "/kvstore.v1.KV/Scan",
            "/kvstore.v1.KV/Count",
            "/kvstore.v1.KV/Watch",
            "/kvstore.v1.KV/Events",
            "/kvstore.v1.Admin/Status",
            "/kvstore.v1.Admin/GetMap",
            "/kvstore.v1.Admin/Metrics",
        ),
        Need.USER,
    ),
    "/kvstore.v1.Admin/Backup": Need.READ_ALL,
    "/kvstore.v1.Admin/HotKeys": Need.READ_ALL,
    "/kvstore.v1.Admin/Scrub": Need.ADMIN,
    "/kvstore.v1.Admin/Reshape": Need.ADMIN,
    "/kvstore.v1.Admin/PreferLeaders": Need.ADMIN,
    "/kvstore.v1.Admin/GetAccess": Need.ADMIN,
    "/kvstore.v1.Admin/ChangeAccess": Need.ADMIN,
    "/kvstore.v1.Admin/Join": Need.NODE,
    "/kvstore.v1.Admin/Rejoin": Need.NODE,
    "/kvstore.v1.Admin/EndMove": Need.NODE,
    "/cluster.v1.Peer/Rounds": Need.NODE,
}
"""By the path of the method."""
