export interface Cluster {
    /** The base URL of each node, or that of a load balancer. */
    urls: string[];
    /** Runs before each attempt. All tokens must belong to one user. */
    token?: () => string | Promise<string>;
    attemptMs?: number;
    /** Keep this far below `idempotency_key_lifetime`. */
    deadlineMs?: number;
}

/** The call has no result. To continue a write, repeat it with `key` in the header `idempotency-key`. */
export class NoResult extends Error {
    key: string | null;

    constructor(key: string | null, cause: unknown) {
        // Node's `fetch` names the reason, such as an unknown CA, only in the error's own cause.
        const inner = (cause as any)?.cause;
        const text = inner instanceof Error ? `${cause} (${inner})` : `${cause}`;
        super(`the request${key ? ` with the key ${key}` : ""} has no result; the last cause is ${text}`, { cause });
        this.key = key;
    }
}

/**
 * Returns a function like `fetch` that takes a path. With `json`, it posts that value.
 * It repeats writes, so each route must use their key, as `/raft/v1/write`, `write` and `write_once` do.
 */
export function connect({ urls, token, attemptMs = 10_000, deadlineMs = 60_000 }: Cluster) {
    let current = 0;
    return async (path: string, { json, ...init }: RequestInit & { json?: unknown } = {}): Promise<Response> => {
        const method = (init.method ?? (json === undefined ? "GET" : "POST")).toUpperCase();
        const headers = new Headers(init.headers);
        // A retry needs the same bytes, but a stream ends, and a form gets a new boundary.
        const content = new Response(json === undefined ? init.body : JSON.stringify(json));
        const body = content.body && (await content.arrayBuffer());
        const type = json === undefined ? content.headers.get("content-type") : "application/json";
        if (type && !headers.has("content-type")) headers.set("content-type", type);
        if (!["GET", "HEAD"].includes(method) && !headers.has("idempotency-key")) {
            headers.set("idempotency-key", crypto.getRandomValues(new BigUint64Array(2)).join("-"));
        }
        const [key, deadline] = [headers.get("idempotency-key"), performance.now() + deadlineMs];
        for (let [attempt, isUnknown] = [1, false]; ; attempt++) {
            const [node, stop] = [current, new AbortController()];
            const timer = setTimeout(() => stop.abort(new Error("the attempt has timed out")), attemptMs);
            const signal = init.signal ? AbortSignal.any([init.signal, stop.signal]) : stop.signal;
            const currentToken = () =>
                new Promise<string | void>((resolve, reject) => {
                    signal.throwIfAborted();
                    const abort = () => reject(signal.reason);
                    signal.addEventListener("abort", abort);
                    const fetched = Promise.resolve().then(token).then(resolve, reject);
                    fetched.finally(() => signal.removeEventListener("abort", abort));
                });
            let [cause, isSent, isFinal, pauseMs]: [unknown, boolean, boolean, number] = [null, false, false, 0];
            try {
                const used = await currentToken();
                if (used) headers.set("authorization", `Bearer ${used}`);
                const url = urls[node].replace(/\/$/, "") + path;
                isSent = true;
                const received = await fetch(url, { ...init, method, headers, body, signal, redirect: "manual" });
                const [{ status }, bytes] = [received, await received.arrayBuffer()];
                // Only a copy keeps its body after an abort or a garbage collection. In a browser, a redirect has status 0.
                const copy = () => new Response(bytes.byteLength ? bytes : null, { status, headers: received.headers });
                const response = status === 0 ? received : copy();
                if (response.ok) return response;
                const text = new TextDecoder().decode(bytes);
                const isTemporary = status === 408 || status === 429 || (status >= 500 && status !== 501);
                const done = text.match(/"done":"(no|yes|maybe)"/)?.[1] ?? (status < 400 || isTemporary ? "maybe" : "no");
                isUnknown ||= key !== null && done !== "no";
                isSent = false;
                isFinal = !isTemporary && !(status === 401 && used !== (await currentToken()));
                // A refusal says nothing about an earlier attempt.
                if (isFinal && !isUnknown) return response;
                cause = new Error(`status ${status}: ${text.slice(0, 500)}`, { cause: response });
                pauseMs = 1000 * (Number(response.headers.get("retry-after")) || 0);
            } catch (error) {
                cause = error;
                // Only Node says that it could not connect.
                isUnknown ||= key !== null && isSent && (error as any)?.cause?.code !== "ECONNREFUSED";
            } finally {
                clearTimeout(timer);
            }
            pauseMs = Math.max(pauseMs, (50 + 50 * Math.random()) * Math.min(attempt, 20));
            if (isFinal || init.signal?.aborted || performance.now() + pauseMs > deadline) throw new NoResult(key, cause);
            current = (node + 1) % urls.length;
            await new Promise(resume => setTimeout(resume, pauseMs));
        }
    };
}
