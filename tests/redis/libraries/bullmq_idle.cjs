// Runs a worker whose jobs each create a directory. With PATH, adds such a job instead.
// Usage: node bullmq_idle.cjs URL [PATH]
const { mkdirSync } = require("node:fs");
const { Queue, Worker } = require("bullmq");

const [url, path] = [new URL(process.argv[2]), process.argv[3]];
const connection = { host: url.hostname, port: Number(url.port) };

if (path) {
  const queue = new Queue("idle", { connection });
  queue.add("mkdir", { path }).then(() => queue.close());
} else {
  new Worker("idle", async (job) => mkdirSync(job.data.path), { connection });
}
