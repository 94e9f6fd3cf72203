import { Client } from "./client.mjs";

const client = new Client(process.env.RMB_REDIS);
const [site, command] = process.argv.slice(2);
const result = client.call(site, command, { text: "hi" }, Number(process.env.EXP));
console.log(await result.then(JSON.stringify, (error) => error.message));
client.close();
