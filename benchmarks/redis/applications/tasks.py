"""The tasks that the workers run. They do nothing, so that only the queue is measured."""

import os

from celery import Celery  # type: ignore[import-untyped]

app = Celery("tasks", broker=os.environ.get("REDIS_URL"), backend=os.environ.get("REDIS_URL"))


def echo(value: int) -> int:
    """Returns `value`."""
    return value


celery_echo = app.task(echo, name="echo")
