import assert from "node:assert/strict";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { NoResult, connect } from "./client.mjs";

const NOT_DONE = '{"error":"unavailable","message":"","done":"no"}';
let [plan, seen] = [[], []];
const server = createServer(async (request, response) => {
    seen.push({ ...request.headers, body: (await buffer(request)).toString("latin1") });
    const [status, text] = plan.shift() ?? [503];
    if (status === "break") response.writeHead(200, { "content-length": 9 }).write("1", () => response.destroy());
    else if (status !== "hang") response.writeHead(status, { location: "/login" }).end(text);
});
await new Promise(resume => server.listen(0, "127.0.0.1", resume));
const urls = [`http://127.0.0.1:${server.address().port}/`];

function call(responses, init, options) {
    [plan, seen] = [responses, []];
    return connect({ urls, attemptMs: 3000, ...options })("/path", init);
}

const form = new FormData();
form.set("a", "b");
const failures = [["break"], ["hang"], [408], [429], [502, "<html>"], [504]];
assert.equal(await (await call([...failures, [200, "done"]], { method: "put", body: form })).text(), "done");
assert.equal(new Set(seen.map(it => it["idempotency-key"] + it["content-type"] + it.body)).size, 1);
assert.match(seen[0]["idempotency-key"], /^\d+-\d+$/);

for (const status of [200, 409]) {
    const stop = new AbortController();
    const response = await call([[status, "kept"]], { json: 1, signal: stop.signal });
    stop.abort();
    assert.deepEqual([response.status, response.headers.get("location"), await response.text()], [status, "/login", "kept"]);
}

assert.equal((await call([[503, NOT_DONE], [409]], { json: 1 })).status, 409);
assert.equal((await call([[504], [404]])).status, 404);
assert.equal(seen[0]["idempotency-key"], undefined);
assert.equal((await call([[204]], { method: "DELETE" })).status, 204);
const hasKey = error => error instanceof NoResult && error.key === seen[0]["idempotency-key"];
await assert.rejects(call([[504], [401]], { json: 1 }, { token: () => "a" }), hasKey);
for (const response of [[303], [410, '{"done":"yes"}'], [409, '{"done":"maybe"}']]) {
    await assert.rejects(call([response], { json: 1 }), hasKey);
}
await assert.rejects(call([], { json: 1 }, { token: () => new Promise(() => {}), attemptMs: 50, deadlineMs: 50 }), NoResult);
await assert.rejects(call([], { signal: AbortSignal.abort() }, { token: () => new Promise(() => {}) }), NoResult);
assert.match(new NoResult(null, new TypeError("fetch failed", { cause: new Error("unknown CA") })).message, /unknown CA/);
let refreshes = 0;
const failsOnce = () => (++refreshes === 2 ? Promise.reject(new Error("no token")) : "a");
assert.equal((await call([[401], [409]], { json: 1 }, { token: failsOnce })).status, 409);
await assert.rejects(call([], { json: 1 }, { deadlineMs: 500 }), hasKey);
await assert.rejects(call([["hang"]], { json: 1, signal: AbortSignal.timeout(2000) }), hasKey);

// The server listens on another address of this port.
assert.equal((await call([[409]], { json: 1 }, { urls: [urls[0].replace("0.0.1", "0.0.2"), urls[0]] })).status, 409);

const tokens = ["old", "new", "new"];
const resumed = { json: 1, headers: { "idempotency-key": "mine" } };
assert.equal((await call([[401], [200]], resumed, { token: async () => tokens.shift() })).status, 200);
assert.deepEqual(seen.map(it => it.authorization + it["idempotency-key"]), ["Bearer oldmine", "Bearer newmine"]);
process.exit(0);
