// The shop stores an order for the office. When the office confirms it, the shop asks for the price.
import { Client, serve } from "rmb-peer";
const client = new Client();
await client.send("office", "order", "tea");
console.log("order stored");
await serve("confirm", async (article) => console.log(article, "costs", await client.call("office", "price", article)));
