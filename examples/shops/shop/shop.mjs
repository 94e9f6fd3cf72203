// A shop's server. It keeps selling while the head office is unreachable.
import { once } from "node:events";
import express from "express";
import { Client, RmbError, serve } from "rmb-peer";
import { followPrices, prices, startPrice } from "./prices.mjs";

const stock = new Map([["tea", 12], ["coffee", 30]]);
const client = new Client();
const app = express();

// The till chooses the id, so it can safely repeat a request that has failed.
// With an ordering key for each kind, orders do not wait behind photos.
const sendToOffice = (kind) => async (request, response) => {
  if (request.body === undefined) return response.status(400).json({ error: `the ${kind} is missing, or has the wrong content type` });
  const options = { key: `${kind}-${request.params.id}`, orderingKey: kind };
  response.status(202).json(await client.send("office", `${kind}.new`, request.body, options));
};
app.put("/orders/:id", express.json(), sendToOffice("order"));
app.put("/photos/:id", express.raw({ type: () => true, limit: "10mb" }), sendToOffice("photo"));
app.get("/prices", (request, response) => response.json({ shop: process.env.SHOP, prices: Object.fromEntries(prices) }));
app.use((error, request, response, next) => {
  if (!(error instanceof RmbError)) return next(error);
  response.status(503).json({ error: error.message });
});

const stop = new AbortController();
process.on("SIGTERM", () => stop.abort());
const server = app.listen(process.env.PORT, "127.0.0.1");
await once(server, "listening");
console.log("Listening at", server.address());
followPrices(client);
await Promise.all([
  serve("stock", (article) => ({ shop: process.env.SHOP, article, count: stock.get(article) ?? 0 }), { signal: stop.signal }),
  serve("price.set", startPrice, { signal: stop.signal }),
]);
server.close(() => process.exit());
setInterval(() => server.closeIdleConnections(), 100); // Node would keep serving a keep-alive connection
