// A connection that moves on to the next endpoint after a failure.
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");

const definition = loader.loadSync("kvstore/v1/kv.proto", {
  includeDirs: [`${__dirname}/../../../proto`],
  keepCase: true, // otherwise fields such as ttl_ms are silently dropped
  longs: String, // revisions have 64 bits
  enums: String,
  defaults: true,
});
const { KV } = grpc.loadPackageDefinition(definition).kvstore.v1;

const OPTIONS = {
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 3000,
  "grpc.max_receive_message_length": 64 << 20,
  "grpc.use_local_subchannel_pool": 1, // a new connection lets a TCP proxy pick another node
};
const TRANSIENT = [
  "UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "INTERNAL", "CANCELLED", "UNKNOWN",
  "ABORTED", // a conflict, which lasts for seconds if a node dies in the middle of a transaction
].map((name) => grpc.status[name]);

const BYTES_FIELDS = new Set(
  Object.values(definition)
    .flatMap(({ type }) => type?.field ?? [])
    .filter(({ type }) => type === "TYPE_BYTES")
    .map(({ name }) => name),
);

// The library reads a string in a bytes field as Base64, which turns different keys into one.
function checkBytes(value, field) {
  if (value == null || value instanceof Uint8Array) return;
  if (Array.isArray(value)) value.forEach((each) => checkBytes(each, field));
  else if (BYTES_FIELDS.has(field)) throw new TypeError(`${field} must be a Buffer: use Buffer.from(text)`);
  else if (typeof value === "object") for (const name in value) checkBytes(value[name], name);
}

const hashTag = (key) => Buffer.from(key).toString("latin1").replace(/^[^{]*\{([^}]+)\}.*$/s, "$1");

// Only the lock's partition learns of a new holder at once, so a fence protects no other keys.
function checkFence({ fence, key, then = [], otherwise = [] }) {
  const writes = [...then, ...otherwise].filter(({ get }) => !get).flatMap(Object.values);
  const keys = key ? [key] : writes.map((write) => write.key);
  // A transaction fails as a whole, so one such key protects the others.
  if (fence && !keys.some((each) => hashTag(each) === hashTag(fence.lock))) {
    throw new Error(`a fenced write needs the hash tag of its lock: {${hashTag(fence.lock)}}`);
  }
}

class Connection {
  constructor(endpoints) {
    this.endpoints = [...endpoints];
    this.connect();
  }

  connect() {
    this.stub?.close();
    this.stub = new KV(this.endpoints[0], grpc.credentials.createInsecure(), OPTIONS);
    this.endpoints.push(this.endpoints.shift());
  }

  // Prepares a retry after a call on `stub` has failed, or throws if no retry can help.
  async recover(stub, error) {
    if (!TRANSIENT.includes(error.code)) throw error;
    if (stub === this.stub) this.connect();
    await sleep(50 + Math.random() * 200);
  }

  // Retries a call for up to a minute. The request must be safe to apply twice.
  async call(method, request) {
    checkBytes(request);
    checkFence(request);
    const end = Date.now() + 60_000;
    for (;;) {
      const { stub } = this;
      try {
        return await promisify(stub[method]).call(stub, request, { deadline: Date.now() + 3000 });
      } catch (error) {
        if (Date.now() > end) throw error;
        await this.recover(stub, error);
      }
    }
  }
}

const isAbsent = (key) => ({ key, subject: "SUBJECT_VERSION", relation: "RELATION_EQUAL", number: 0 });

module.exports = { Connection, checkBytes, isAbsent };
