// Follows the topic `prices`. A topic keeps only ten minutes, so the shop fetches the whole list at its start and after a gap.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "rmb-peer";

const SUBSCRIPTION = { ver: 1, top: "prices", ret: "shop.prices", from: ["office"], last: 100 };

export const prices = new Map();

function update({ id, article, cents, starts }) {
  const old = prices.get(article);
  const isNewer = !old || (Date.parse(starts) - Date.parse(old.starts) || id - old.id) > 0;
  if (isNewer) prices.set(article, { id, cents, starts });
}

// The shop's gateway holds a scheduled price until it starts.
export function startPrice(price) {
  console.log(`${Date.now() / 1000} price ${price.id} starts`);
  update(price);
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
