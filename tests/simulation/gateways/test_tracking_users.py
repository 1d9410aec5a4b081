"""Client tracking tells a user only what the user's role may read."""

import pytest

from kvstore import AsyncClient
from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.security.access import Role
from tests.simulation.access.site import a_site
from tests.simulation.gateways.site import Gateway
from tests.simulation.gateways.test_tracking import ALL, Client

EVERYTHING = (b"redis/",)
SHOP = Role("shop", read=(b"redis/0/shop:",), write=EVERYTHING)


class GatewayWithUsers(Gateway):
    async def _start(self):
        self.server = await RedisGateway(self._client_of, self.settings).__aenter__()

    def _client_of(self, token):
        return AsyncClient(
            self.stage.cluster.endpoints,
            random=self.program.kernel.random(str(token)),
            open_channel=self.program._open,
            boot_time=self.program.loop.time,
            token=token,
        )

    def log_in(self, token, *lines):
        return Client(self, f"HELLO 3 AUTH default {token}", *lines)


@pytest.fixture
def site():
    with a_site(commit_log_segment_bytes=1 << 20) as site:
        site.admin = site.add_user(Role("all", read=EVERYTHING, write=EVERYTHING))
        site.shop = site.add_user(SHOP)
        site.gateway = GatewayWithUsers(site)
        yield site


def test_a_narrow_role_caches_its_keys_and_learns_of_no_others(site):
    admin = site.gateway.log_in(site.admin)
    reader = site.gateway.log_in(site.shop, "CLIENT TRACKING ON", "GET shop:a")
    broadcast = site.gateway.log_in(site.shop, "CLIENT TRACKING ON BCAST")
    assert admin.ask("MSET secret 1 shop:a 1") == "OK"
    assert site.gateway.log_in(site.shop).ask("SET unreadable 1") == "OK"
    assert reader.invalidated(3) == broadcast.invalidated() == ["shop:a"]
    assert not site.logged("refused")


@pytest.mark.parametrize("loss", ["role", "token"])
def test_the_end_of_a_permission_empties_the_cache(site, loss):
    admin = site.gateway.log_in(site.admin)
    reader = site.gateway.log_in(site.shop, "CLIENT TRACKING ON", "GET shop:a")
    broadcast = site.gateway.log_in(site.shop, "CLIENT TRACKING ON BCAST")
    if loss == "role":
        site.manage(lambda users: users.set_role(Role("shop", read=(b"redis/0/other:",))))
    else:
        site.manage(lambda users: users.remove("shop"))
    site.wait(0.5)  # for all nodes to learn of it
    admin.ask("SET shop:a 1", "SET shop:secret 1")
    assert reader.invalidated(3) == [ALL]
    assert set(broadcast.invalidated()) == {ALL}


def test_the_gateways_watch_is_not_logged_as_a_refusal_after_a_role_has_shrunk(site):
    reader = site.gateway.log_in(site.shop, "CLIENT TRACKING ON", "GET shop:a")
    site.wait(1.5)
    site.manage(lambda users: users.set_role(Role("shop", read=(b"redis/0/other:",))))
    assert reader.invalidated(40) == [ALL]
    assert site.logged("ended")
    assert site.logged("refused") == []


def test_the_channel_of_invalidations_needs_no_permission(site):
    listener = site.gateway.log_in(site.shop, "HELLO 2")
    redirect = f"CLIENT TRACKING ON REDIRECT {listener.ask('CLIENT ID')}"
    assert listener.ask("SUBSCRIBE __redis__:invalidate")[0] == "subscribe"
    site.gateway.log_in(site.shop, redirect, "GET shop:a")
    site.gateway.log_in(site.admin, "SET shop:a 1")
    assert listener.invalidated() == ["shop:a"]
    assert site.logged("refused") == []


def test_tracking_goes_on_after_a_login_as_another_user(site):
    admin = site.gateway.log_in(site.admin)
    client = site.gateway.log_in(site.admin, "CLIENT TRACKING ON BCAST", f"AUTH {site.shop}")
    assert set(client.invalidated(3)) == {ALL}
    admin.ask("MSET secret 1 shop:a 1")
    assert client.invalidated() == ["shop:a"]


def test_redirect_never_reaches_a_connection_with_another_token(site):
    listener, admin = site.gateway.log_in(site.shop), site.gateway.log_in(site.admin)
    redirect = f"CLIENT TRACKING ON BCAST REDIRECT {listener.ask('CLIENT ID')}"
    assert admin.ask(redirect).startswith("-ERR The client ID")
    listener.ask(f"AUTH {site.admin}")
    assert admin.ask(redirect) == "OK"
    listener.ask(f"AUTH {site.shop}")
    site.gateway.log_in(site.admin).ask("SET secret 1")
    assert listener.invalidated() == []
    assert admin.connection.is_closed
