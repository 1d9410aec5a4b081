// Ten producers add jobs for a worker that runs 20 at a time. Prints the jobs completed per second.
// Usage: node bullmq.cjs URL JOBS
const { once } = require("node:events");
const { Queue, Worker } = require("bullmq");

const PRODUCERS = 10;
const url = new URL(process.argv[2]);
const perProducer = Math.ceil(Number(process.argv[3]) / PRODUCERS);
const connection = { host: url.hostname, port: Number(url.port) };

async function produce(queue) {
  for (let number = 0; number < perProducer; number++) await queue.add("job", { number });
}

async function main() {
  const queue = new Queue("jobs", { connection });
  const worker = new Worker("jobs", async (job) => job.data.number, { connection, concurrency: 20 });
  await Promise.all([once(worker, "completed"), queue.add("warm-up", { number: 0 })]);

  const began = performance.now();
  let left = perProducer * PRODUCERS;
  const completed = new Promise((resolve) => worker.on("completed", () => --left || resolve()));
  await Promise.all([completed, ...Array.from({ length: PRODUCERS }, () => produce(queue))]);
  console.log((perProducer * PRODUCERS * 1000) / (performance.now() - began));

  await worker.close();
  await queue.close();
}

main();
