const { randomBytes } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { isAbsent } = require("./kv");

// Follows 8 random bytes in the value of a lock, so that `kvstore locks` and exports know it as one.
const LOCK_MARK = Buffer.from("\xfflck\0id:", "latin1");

// Waits for the lock `key`. Pass its `fence` with each write, to keys with the lock's hash tag.
async function acquire(kv, key, ttl_ms) {
  const owner = Buffer.concat([randomBytes(8), LOCK_MARK]);
  for (;;) {
    // Read the owner in both branches: a retry may find the lock that its first attempt took.
    const { results } = await kv.call("Transaction", {
      compare: [isAbsent(key)],
      then: [{ put: { key, value: owner, ttl_ms } }, { get: { key } }],
      otherwise: [{ get: { key } }],
    });
    const { record } = results.at(-1).get;
    const lock = { key, owner, ttl_ms, fence: { lock: key, token: record.create_revision } };
    // Former holders can write until the partition has seen the new token, so renew at once.
    if (owner.equals(record.value) && (await renew(kv, lock))) return lock;
    await sleep(50 + Math.random() * 100);
  }
}

// Restarts the TTL, and returns whether the lock is still held.
async function renew(kv, { key, owner, ttl_ms, fence }) {
  const response = await kv.call("Touch", { key, ttl_ms, if_value: owner, fence }).catch(ignoreLost);
  return response?.touched ?? false;
}

async function release(kv, { key, owner }) {
  await kv.call("Delete", { key, if_value: owner }).catch(ignoreLost);
}

// Rethrows `error` unless it says that the lock is lost.
function ignoreLost(error) {
  const reason = error.metadata?.get("kvstore-reason")[0];
  if (reason !== "fenced" && reason !== "condition-failed") throw error;
}

module.exports = { acquire, renew, release, ignoreLost };
