const { status } = require("@grpc/grpc-js");
const { checkBytes } = require("./kv");

// Calls `publish` with a Map of all keys under `prefix`: once they are loaded, and after changes.
async function follow(kv, prefix, publish) {
  checkBytes({ prefix });
  let values = new Map();
  let cursor = "";
  let isLoaded = false;
  for (;;) {
    const { stub } = kv;
    // A gRPC proxy answers keepalive pings itself, so only the deadline leaves a node that hangs.
    const stream = stub.Watch({ prefix, cursor, snapshot: true }, { deadline: Date.now() + 60_000 });
    try {
      for await (const response of stream) {
        for (const { kind, key, value } of response.changes) {
          if (kind === "KIND_PUT") values.set(key.toString(), value.toString());
          else values.delete(key.toString());
        }
        cursor = response.cursor;
        if (isLoaded ? response.changes.length : response.snapshot_complete) {
          isLoaded = true;
          publish(values);
        }
      }
    } catch (error) {
      stream.cancel();
      // After a lost history, load into a new Map: keys may have been deleted meanwhile.
      if (error.code === status.OUT_OF_RANGE) [values, cursor, isLoaded] = [new Map(), "", false];
      else await kv.recover(stub, error);
    }
  }
}

module.exports = { follow };
