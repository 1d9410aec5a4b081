// Runs the recipes with commands from standard input: see ../README.md.
const { randomUUID } = require("node:crypto");
const { createInterface } = require("node:readline");
const { follow } = require("./follow");
const { Connection } = require("./kv");
const { acquire, release, ignoreLost } = require("./lock");
const { writeOnce } = require("./once");

const kv = new Connection(process.argv[2].split(","));
const newId = (key) => Buffer.from(`done/${key}/${randomUUID()}`); // has the key's hash tag
let lock;

const commands = {
  increment: (key) => writeOnce(kv, newId(key), [{ increment: { key } }]),
  put: (key, value) => writeOnce(kv, newId(key), [{ put: { key, value } }], lock?.fence),
  async lock(key) {
    lock = await acquire(kv, key, 2000);
  },
  async unlock() {
    await release(kv, lock);
    lock = undefined;
  },
  follow: (prefix) => follow(kv, prefix, (all) => console.log(JSON.stringify(Object.fromEntries(all)))),
};

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, ...words] = line.split(" ");
    try {
      await commands[name](...words.map((word) => Buffer.from(word)));
      console.log("ok");
    } catch (error) {
      ignoreLost(error);
      console.log("fenced");
    }
  }
}

main();
