// A web application, which the test bundles.
import express from "express";
import { Client } from "rmb-peer";

const client = new Client();
const app = express();
app.get("/:value", async (request, response) => {
  response.json(await client.call("porto", "work", { do: "json", value: request.params.value }));
});
app.listen(process.env.PORT, "127.0.0.1", () => console.log("listening"));
