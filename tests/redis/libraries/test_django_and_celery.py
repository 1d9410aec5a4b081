"""Django's cache and sessions, and Celery, by way of examples/django_shop."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

EXAMPLE = Path(__file__).parents[3] / "examples" / "django_shop"

CACHE = """
import sys
from django.core.cache.backends.redis import RedisCache
cache = RedisCache(sys.argv[1], {})
cache.clear()
cache.set_many({"user": {"name": "Ada"}, "visits": 1}, timeout=3600)
print(cache.add("user", "other"), cache.incr("visits", 2), cache.touch("user", None))
print(cache.get_many(["user", "absent"]), cache.delete("user"), cache.has_key("user"))
cache.clear()
print(cache.get("visits"))
"""


def output_of(*arguments: str | Path) -> list[str]:
    """Django and Celery change global state, so they get a process of their own."""
    return subprocess.check_output([sys.executable, *arguments], text=True).splitlines()


def test_the_redis_cache_backend_of_django_works(url: str) -> None:
    assert output_of("-c", CACHE, url) == [
        "False 3 True",
        "{'user': {'name': 'Ada'}} True False",
        "None",
    ]


def test_the_shop_loses_no_session_and_no_task_when_a_node_is_killed() -> None:
    lines = output_of(EXAMPLE / "kill_a_node.py", "--orders=10")
    assert "killed n1" in lines
    assert re.fullmatch(r"10 orders, \d+ invoices, none lost", lines[-1])


@pytest.mark.chaos
@pytest.mark.timeout(1800)
def test_none_of_1000_tasks_is_lost_while_each_node_is_killed_once() -> None:
    lines = output_of(EXAMPLE / "kill_a_node.py", "--orders=1000", "--kills=3")
    print(*lines, sep="\n")  # noqa: T201
    assert {"killed n1", "killed n2", "killed n3"} <= set(lines)
    assert re.fullmatch(r"1000 orders, \d+ invoices, none lost", lines[-1])
