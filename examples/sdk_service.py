"""A service with the Python SDK: `calc.add` adds numbers, `calc.divide` divides them. Loses nothing when it is killed.

    RMB_REDIS=URL python sdk_service.py

Ctrl-C ends it: what is in hand is finished first.
"""

from rmb_peer.sdk import Request, Service, ServiceError


def make() -> Service:
    service = Service()

    @service.command("calc.add", concurrency=4)
    async def add(request: Request) -> float:
        return sum(request.json())

    @service.command("calc.divide", timeout_s=10)  # a plain function runs in a thread
    def divide(request: Request) -> float:
        dividend, divisor = request.json()
        if divisor == 0:
            raise ServiceError(422, f"{dividend} cannot be divided by 0")
        return float(dividend / divisor)

    return service


if __name__ == "__main__":
    make().run()
