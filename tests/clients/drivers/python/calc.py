"""The service that the README tests."""

from rmb_peer.sdk import Service

service = Service()
service.add("calc.add", lambda request: sum(request.json()))
