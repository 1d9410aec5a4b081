"""The context of the commands that both connections and scripts may call, such as INFO."""

from dataclasses import dataclass
from typing import Protocol

from kvstore.gateways.redis.server.session import GatewayState
from kvstore.gateways.redis.server.users import GatewayUser


class UserContext(Protocol):
    """The part of a connection that commands such as INFO need. A script has that part too."""

    shared: GatewayState
    local_address: str

    @property
    def user(self) -> GatewayUser:
        """The user whose permissions apply."""


@dataclass(slots=True)
class ScriptContext:
    """The UserContext of a user's scripts."""

    shared: GatewayState
    user: GatewayUser
    local_address: str = ""
