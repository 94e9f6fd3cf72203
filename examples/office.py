# The office confirms each order, and answers questions about prices.
from rmb_peer.sdk import CallError, Request, Service, SyncClient

service, client = Service(), SyncClient()


@service.command("order", retry_on=CallError)
def order(request: Request) -> None:
    client.call("shop", "confirm", request.json())


service.add("price", lambda request: {"tea": 4.5}.get(request.json()))
service.run()
