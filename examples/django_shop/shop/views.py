"""Two pages: one places an order, and one shows its invoice."""

from django.core.cache import cache
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_GET, require_POST

from shop.tasks import write_invoice

PRICE = 12


@require_POST
def place_order(request: HttpRequest) -> JsonResponse:
    """Numbers the order in the customer's session, and queues its invoice."""
    price = cache.get_or_set("price", PRICE, timeout=60)
    order = request.session["orders"] = request.session.get("orders", 0) + 1
    return JsonResponse({"order": order, "task": write_invoice.delay(order, price).id})


@require_GET
def show_invoice(_request: HttpRequest, task: str) -> JsonResponse:
    """Shows the invoice, or null while its task waits."""
    result = write_invoice.AsyncResult(task)
    return JsonResponse({"invoice": result.result if result.successful() else None})


urlpatterns = [path("orders", place_order), path("orders/<task>", show_invoice)]
