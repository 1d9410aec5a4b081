const { isAbsent } = require("./kv");

const ID_TTL_MS = 3_600_000; // must outlast all retries

// Applies `writes` once, however often this program, a library or a proxy repeats the request.
// `id` is a key, as a Buffer, that names the operation. After an error, call again with the same id.
async function writeOnce(kv, id, writes, fence) {
  // If the comparison fails, an earlier attempt was applied: that is a success too.
  await kv.call("Transaction", {
    compare: [isAbsent(id)],
    then: [{ put: { key: id, ttl_ms: ID_TTL_MS } }, ...writes],
    fence,
  });
}

module.exports = { writeOnce };
