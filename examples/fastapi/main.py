# Serves the command `stock`, and calls it at other sites.
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from rmb_peer.sdk import Client, Request, RmbSdkError, Service

client = Client(wait_for_gateway=True)
service = Service()


@service.command("stock")
async def own_stock(request: Request) -> int:
    return {"bolts": 12}.get(request.json(), 0)


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with client, service:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/stock/{site}/{article}")
async def stock_at(site: str, article: str) -> int:
    try:
        response = await client.call(int(site) if site.isdecimal() else site, "stock", article, timeout_s=30)
    except ValueError as error:
        raise HTTPException(400, str(error)) from None
    except RmbSdkError as error:
        raise HTTPException(502, str(error)) from None
    return response.json()
