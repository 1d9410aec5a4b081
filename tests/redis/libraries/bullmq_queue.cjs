// Drains, cleans and obliterates a queue of JOBS jobs each, and prints the jobs left after each.
// Usage: node bullmq_queue.cjs URL JOBS
const { Queue } = require("bullmq");

const url = new URL(process.argv[2]);
const jobs = Number(process.argv[3]);

async function main() {
  const queue = new Queue("large", { connection: { host: url.hostname, port: Number(url.port) } });
  const removals = [
    () => queue.drain(),
    () => queue.clean(0, 0, "wait"),
    () => queue.obliterate({ count: jobs }),
  ];
  for (const remove of removals) {
    await queue.addBulk(Array.from({ length: jobs }, (_, n) => ({ name: "job", data: { n } })));
    const before = await queue.count();
    const began = Date.now();
    await remove();
    console.error(`${remove}: ${Date.now() - began} ms`);
    console.log(before, await queue.count());
  }
  await queue.close();
}

main();
