"""Searches find every member in their area. tests/redis/comparison checks the replies."""

from random import Random

import pytest

from kvstore.gateways.redis.geo.areas import SearchArea
from kvstore.gateways.redis.geo.positions import LATITUDE_MAX, Position, position_of
from tests.redis.collections.test_large import CountingClient
from tests.redis.conftest import Commands


def near(center: Position, degrees: float, random: Random) -> Position:
    longitude = center.longitude + random.uniform(-degrees, degrees)
    latitude = center.latitude + random.uniform(-degrees, degrees) / 2
    return Position(
        random.choice([min(max(longitude, -180), 180), (longitude + 180) % 360 - 180]),
        min(max(latitude, -LATITUDE_MAX), LATITUDE_MAX),
    )


@pytest.mark.parametrize("is_box", [False, True])
def test_the_ranges_of_an_area_hold_each_of_its_positions_once(is_box: bool) -> None:
    random, inside = Random(0), 0
    for _ in range(1000):
        degrees = 10 ** random.uniform(-5, 2.5)
        anchor = Position(random.choice([-180, 0, 37, 180]), random.choice([-85, -60, 0, 70, 85]))
        center, width_m = near(anchor, degrees, random), degrees * random.uniform(1, 100_000)
        area = SearchArea(center, width_m, width_m * random.random() if is_box else width_m, is_box)
        ranges = area.score_ranges()
        for _ in range(20):
            score = near(center, degrees * random.choice([0.3, 1, 8]), random).score()
            if area.distance_m(position_of(score)) is not None:
                inside += 1
                assert sum(score in each for each in ranges) == 1, (area, position_of(score))
    assert inside > 3000


async def test_a_search_reads_only_the_pages_near_its_area() -> None:
    redis = Commands(client=CountingClient())
    places = [(x / 10, y / 10, f"{x},{y}") for x in range(60) for y in range(60)]
    await redis("GEOADD places", *(word for place in places for word in place))
    redis.store.page_cache = type(redis.store.page_cache)()
    redis.client.cost.clear()
    assert await redis("GEOSEARCH places FROMLONLAT 3 3 BYRADIUS 5 km") == [b"30,30"]
    assert redis.client.cost["records"] <= 5


@pytest.mark.parametrize("score", ["inf", "-inf", "-5", "1e300"])
async def test_any_score_is_a_position(redis: Commands, score: str) -> None:
    await redis("ZADD places", score, "odd")
    assert await redis("GEODIST places odd odd") == b"0.0000"
    assert await redis("GEOSEARCH places FROMMEMBER odd BYBOX inf inf km") == []


@pytest.mark.parametrize("anchor", [Position(0, 0), Position(13.4, 52.5), Position(180, 85)])
async def test_the_nearest_members_are_the_first_of_all(redis: Commands, anchor: Position) -> None:
    random = Random(0)
    places = [near(anchor, random.choice([0.01, 1]), random) for _ in range(200)] * 2
    await redis("GEOADD places", *(word for n, at in enumerate(places) for word in (*at, n)))
    for _ in range(30):
        center, limit = near(anchor, random.choice([0, 0.01, 1]), random), random.randint(1, 20)
        shape = random.choice(["BYRADIUS 1 km", "BYRADIUS 500 km", "BYBOX 90 2 km"])
        search = "GEOSEARCH places FROMLONLAT {} {} {} ASC".format(*center, shape)
        assert await redis(search, "COUNT", limit) == (await redis(search))[:limit]
