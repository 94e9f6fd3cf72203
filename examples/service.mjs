// A service in Node: answers requests for `upper` with their text in capitals.
//
//   npm install redis
//   node service.mjs HOST:PORT

import { createClient } from "redis";

const redis = await createClient({ url: `redis://${process.argv[2] ?? "localhost:6379"}` }).connect();

for (;;) {
  const popped = await redis.brPop("msgbus.upper", 10);
  if (!popped) continue;
  const { ref, src, ret, json } = JSON.parse(popped.element);
  const result =
    typeof json === "string"
      ? { json: json.toUpperCase() }
      : { err: { code: 400, message: "send a JSON text" } };
  await redis.lPush(ret, JSON.stringify({ ref, dst: src, ...result }));
}
