// node workers.mjs COUNT: runs that many copies of the example worker in one process.
process.setMaxListeners(0);
process.stdin.on("end", () => process.exit()).resume();
process.on("SIGTERM", () => process.exit());
for (let copy = 0; copy < Number(process.argv[2]); copy++) import(`./worker.mjs?${copy}`);
