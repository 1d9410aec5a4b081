"""The background task of an order. Start a worker with `celery --app shop.tasks worker`."""

import os

from celery import Celery
from django.core.cache import cache

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task
def write_invoice(order: int, price: int) -> str:
    """Returns the invoice of an order, and counts it."""
    cache.add("invoices", 0, timeout=None)
    cache.incr("invoices")
    return f"order {order}: {price} EUR"
