"""The permission that each RPC needs (docs/operate/security.md). An unlisted RPC fails the start.

Keys are checked later, where calls are served (`key_checks.py`): any user may call the KV methods,
but only for the keys that its roles allow.
"""

from collections.abc import Mapping
from enum import Enum, unique
from typing import Final

from kvstore.operations.operation import WRITE_RPCS


@unique
class RequiredCaller(Enum):
    """The kind of caller that an RPC requires. The values appear in docs/operate/security.md."""

    ANYBODY = "no login"
    """A caller without credentials, or with valid ones."""
    USER = "a user, or a node"
    """Any authenticated caller. Its roles decide which keys it may use."""
    READ_ALL = "a user who may read all keys"
    RESTORE = "a user who may read all keys and write some, an admin, or a node"
    ADMIN = "an admin, or a node"
    """An admin or a node. Nodes hold all data and make all decisions anyway, so a node's
    certificate is enough."""
    NODE = "a node"


REQUIRED_CALLERS: Final[Mapping[str, RequiredCaller]] = {
    **dict.fromkeys(
        (
            "/kvstore.v1.KV/Batch",
            "/kvstore.v1.KV/Get",
            *WRITE_RPCS,
            "/kvstore.v1.KV/Ttl",
            "/kvstore.v1.KV/GetMany",
            "/kvstore.v1.KV/Transaction",
            "/kvstore.v1.KV/Scan",
            "/kvstore.v1.KV/Count",
            "/kvstore.v1.KV/Watch",
            "/kvstore.v1.KV/Events",
            "/kvstore.v1.KV/Snapshot",
            "/kvstore.v1.Admin/Status",
            "/kvstore.v1.Admin/GetMap",
            "/kvstore.v1.Admin/Metrics",
            "/kvstore.v1.Admin/Callers",
            "/kvstore.v1.Admin/ReadOnly",
            "/kvstore.v1.Relay/Tunnel",
        ),
        RequiredCaller.USER,
    ),
    "/kvstore.v1.Admin/GetRights": RequiredCaller.ANYBODY,
    "/kvstore.v1.Admin/Backup": RequiredCaller.READ_ALL,
    "/kvstore.v1.Admin/RaiseRevisions": RequiredCaller.RESTORE,
    "/kvstore.v1.Admin/HotKeys": RequiredCaller.READ_ALL,
    "/kvstore.v1.Admin/Scrub": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/Reshape": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/Configure": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/PreferLeaders": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/GetAccess": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/ChangeAccess": RequiredCaller.ADMIN,
    "/kvstore.v1.Recovery/ReadCopy": RequiredCaller.READ_ALL,
    "/kvstore.v1.Recovery/Survey": RequiredCaller.ADMIN,
    "/kvstore.v1.Recovery/Freeze": RequiredCaller.ADMIN,
    "/kvstore.v1.Recovery/SetAside": RequiredCaller.ADMIN,
    "/kvstore.v1.Recovery/Thaw": RequiredCaller.ADMIN,
    "/kvstore.v1.Admin/Join": RequiredCaller.NODE,
    "/kvstore.v1.Admin/Rejoin": RequiredCaller.NODE,
    "/kvstore.v1.Admin/EndMove": RequiredCaller.NODE,
    "/cluster.v1.Peer/Rounds": RequiredCaller.NODE,
}
"""The requirement of each RPC, by its method path."""
