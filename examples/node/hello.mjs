// RMB_REDIS=redis://127.0.0.1:PORT_A node hello.mjs TWIN
import { Client } from "rmb-peer";
const client = new Client();
console.log(await client.call(process.argv[2], "upper", "hello"));
await client.close();
