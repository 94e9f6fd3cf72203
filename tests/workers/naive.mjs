// A worker without a lease, at the wrong end of the list. The conformance test must fail it.
import Redis from "ioredis";

const redis = new Redis(process.env.RMB_REDIS);
for (;;) {
  const { ref, src, ret, json } = JSON.parse((await redis.blpop("msgbus.upper", 0))[1]);
  console.log("job", json.id);
  await redis.lpush(ret, JSON.stringify({ ref, dst: src, json: json.text.toUpperCase() }));
}
