// Runs each line of input, a JSON list of commands, with stock ioredis, and prints the last reply.
const Redis = require("ioredis");
const { once } = require("node:events");
const { createInterface } = require("node:readline");

const redis = new Redis(process.argv[2]);

async function run(commands) {
  const [[name, ...words]] = commands;
  if (name === "message") return once(redis, "message");
  if (commands.length === 1) return redis[name](...words);
  const replies = await redis.pipeline(commands).exec();
  for (const [error] of replies) if (error) throw error;
  return replies.at(-1)[1];
}

(async () => {
  for await (const line of createInterface({ input: process.stdin })) {
    const result = await run(JSON.parse(line)).then((reply) => ({ reply }), (e) => ({ error: e.message }));
    console.log(JSON.stringify(result));
  }
  process.exit();
})();
