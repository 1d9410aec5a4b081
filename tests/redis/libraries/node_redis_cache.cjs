// For each line of input, writes the line through one gateway, and reads it through the other until
// node-redis serves it from its cache. Usage: node node_redis_cache.cjs READER_URL WRITER_URL
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { createClient, BasicClientSideCache } = require("@redis/client");

const [url, writerUrl] = process.argv.slice(2);

async function main() {
  const cache = new BasicClientSideCache();
  const client = await createClient({ url, RESP: 3, clientSideCache: cache }).connect();
  const writer = await createClient({ url: writerUrl }).connect();
  const deadline = Date.now() + 200_000;
  for await (const wanted of readline.createInterface({ input: process.stdin })) {
    await client.set("key", "the reader's own");
    await client.get("key");
    await writer.set("key", wanted);
    for (;;) {
      const hits = cache.stats().hitCount;
      if ((await client.get("key")) === wanted && cache.stats().hitCount > hits) break;
      if (Date.now() > deadline) throw new Error(`the cache has not come to hold ${wanted}`);
      await sleep(20);
    }
    console.log(wanted);
  }
  client.destroy();
  writer.destroy();
}

main();
