# Saves each order once, also if the database is down for a while.
from django.db import InterfaceError, OperationalError

from rmb_peer.sdk import Request, Service

from .models import Order

service = Service()


@service.command("order.new", retry_on=(OperationalError, InterfaceError))
def save_order(request: Request) -> None:
    order_id = f"{request.source}/{request.key or request.uid}"
    Order.objects.get_or_create(id=order_id, defaults={"content": request.json()})
    print(f"saved {order_id} at attempt {request.attempt}", flush=True)
