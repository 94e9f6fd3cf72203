# The head office's web API.
from datetime import datetime, time, timedelta

from django.forms import model_to_dict
from django.http import JsonResponse
from django.urls import path
from django.utils import timezone
from django.views.decorators.http import require_http_methods

from rmb_peer.sdk import Client, RmbSdkError, SyncClient

from .models import Order, Photo, Price

shops = SyncClient(wait_for_gateway=True)


def totals(request):
    return JsonResponse({"orders": Order.objects.count(), "photos": Photo.objects.count()})


def stock(request, shop, article):
    try:
        return JsonResponse(shops.call(shop, "stock", article).json())
    except ValueError as error:
        return JsonResponse({"error": str(error)}, status=400)
    except RmbSdkError as error:
        return JsonResponse({"error": str(error)}, status=502)


@require_http_methods(["PUT"])
async def set_price(request, article, cents):
    price = model_to_dict(await Price.objects.acreate(article=article, cents=cents))
    try:
        async with Client(wait_for_gateway=True) as client, client.topic("prices") as topic:
            await topic.say(price)
    except RmbSdkError as error:
        return JsonResponse({"error": f"the shops may lack this price, so set it again: {error}"}, status=503)
    return JsonResponse(price)


@require_http_methods(["PUT"])
def schedule_price(request, article, cents, at):
    """Change a price at the next such time of day. The shops get it now, so they need no line then."""
    try:
        starts = datetime.combine(timezone.localdate(), time.fromisoformat(at), timezone.get_current_timezone())
    except ValueError:
        return JsonResponse({"error": "expected a time of day, such as 06:00"}, status=400)
    if starts <= timezone.now():
        starts += timedelta(days=1)
    price = model_to_dict(Price.objects.create(article=article, cents=cents, starts=starts))
    try:
        shops.send("@shops", "price.set", price, not_before=starts)
    except RmbSdkError as error:
        return JsonResponse({"error": f"the shops may lack this price, so set it again: {error}"}, status=503)
    return JsonResponse(price)


urlpatterns = [
    path("", totals),
    path("stock/<shop>/<article>", stock),
    path("prices/<article>/<int:cents>", set_price),
    path("prices/<article>/<int:cents>/at/<at>", schedule_price),
]
