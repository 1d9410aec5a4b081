"""When the refusal of a probe user is a violation."""

import math
from random import Random

import pytest

from kvstore.errors import Unauthenticated
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.probe_users import ProbeUser, check_access


class RefusedClient:
    async def put(self, *_arguments: object, **_options: object) -> None:
        raise Unauthenticated("this token is unknown")

    read = put


async def test_only_the_current_token_of_a_user_must_be_accepted() -> None:
    user = ProbeUser("ada", token="new", is_allowed=True, since_s=-math.inf)
    await check_access(RefusedClient(), "old", user, Random(1), lambda *_: True)
    with pytest.raises(Violation, match="ada may use its keys, and is refused"):
        await check_access(RefusedClient(), "new", user, Random(1), lambda *_: True)
