// Runs a worker whose jobs each create a directory. With paths, adds such jobs instead.
// Usage: node bullmq_idle.cjs URL [PATH…]
const { mkdirSync } = require("node:fs");
const { Queue, Worker } = require("bullmq");

const [url, paths] = [new URL(process.argv[2]), process.argv.slice(3)];
const connection = { host: url.hostname, port: Number(url.port) };

if (paths.length) {
  const queue = new Queue("idle", { connection });
  queue.addBulk(paths.map((path) => ({ name: "mkdir", data: { path } }))).then(() => queue.close());
} else {
  new Worker("idle", async (job) => mkdirSync(job.data.path), { connection });
}
