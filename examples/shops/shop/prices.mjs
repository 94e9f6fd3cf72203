// Follows the topic `prices`. A topic keeps only ten minutes, so the shop fetches the whole list at its start and after a gap.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "rmb-peer";

const SUBSCRIPTION = { ver: 1, top: "prices", ret: "shop.prices", from: ["office"], durable: true, last: 100 };

export const prices = new Map();

function update({ id, article, cents }) {
  if (id > (prices.get(article)?.id ?? 0)) prices.set(article, { id, cents });
}

export async function followPrices(client) {
  const redis = connect();
  for (;;) {
    try {
      await redis.lpush("msgbus.system.subscribe", JSON.stringify(SUBSCRIPTION));
      (await client.call("office", "prices.list")).forEach(update);
      for (;;) {
        const popped = await redis.brpop(SUBSCRIPTION.ret, 5);
        const entry = popped ? JSON.parse(popped[1]) : {};
        if (entry.err || entry.missed || entry.restarted) throw new Error(entry.err?.message ?? "the topic has a gap");
        if (entry.json) update(entry.json);
      }
    } catch (error) {
      console.error(`fetching the prices again: ${error.message}`);
      await sleep(2000);
    }
  }
}
