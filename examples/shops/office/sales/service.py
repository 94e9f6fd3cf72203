# The commands that shops call. While the database is down, their messages wait.
import logging

from django.db import InterfaceError, OperationalError
from django.utils import timezone

from rmb_peer.sdk import Request, Service

from .models import Order, Photo, Price

DATABASE_DOWN = (OperationalError, InterfaceError)

log = logging.getLogger(__name__)
service = Service()


@service.command("order.new", retry_on=DATABASE_DOWN)
def save_order(request: Request) -> None:
    save_once(Order, request, request.json())


@service.command("photo.new", retry_on=DATABASE_DOWN)
def save_photo(request: Request) -> None:
    save_once(Photo, request, request.payload)


@service.command("prices.list", retry_on=DATABASE_DOWN)
def list_prices(request: Request) -> list[dict]:
    started = Price.objects.filter(starts__lte=timezone.now())
    return list(started.order_by("article", "-starts", "-id").distinct("article").values())


def save_once(model, request: Request, content) -> None:
    """Save a row under the sender's key, so that a second run after a crash is harmless."""
    row_id = f"{request.source}/{request.key or request.uid}"
    log.info("saving %r, attempt %d", row_id, request.attempt)
    model.objects.get_or_create(id=row_id, defaults={"content": content})
