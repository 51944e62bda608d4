"""Buys tickets, and prints their numbers. The feed must have the same.

Arguments: the count, and the address of each node."""

import sys
from concurrent.futures import ThreadPoolExecutor

# ANCHOR: retries
import itertools, random, time, uuid
from typing import Any, Callable
import httpx
from service_client import AuthenticatedClient, Client
from service_client.api.raft import write

Clients = list[AuthenticatedClient | Client]

class WriteError(Exception):
    def __init__(self, key: str, cause: Exception) -> None:
        super().__init__(f"the write with the key {key} has no output; the last cause is {cause!r}")
        self.key: str = key

def check_status(response: httpx.Response) -> None:
    """Runs before the generated parser, which fails on a proxy's HTML and on an empty body."""
    if not response.is_success:
        response.read()
        message = f"status {response.status_code}: {response.text[:500]}"
        raise httpx.HTTPStatusError(message, request=response.request, response=response)

def is_temporary(error: httpx.HTTPError) -> bool:
    if isinstance(error, httpx.HTTPStatusError):
        return error.response.status_code in (408, 429, 502, 503, 504)
    return isinstance(error, httpx.TransportError)

def retry_after(error: httpx.HTTPError) -> int:
    text = error.response.headers.get("retry-after", "") if isinstance(error, httpx.HTTPStatusError) else ""
    return int(text) if text.isdecimal() else 0

def retry(clients: Clients, send: Callable[..., Any], seconds: float = 60, **arguments: Any) -> Any:
    deadline = time.monotonic() + seconds
    for attempt, client in enumerate(itertools.cycle(clients.copy()), 1):
        hooks = client.get_httpx_client().event_hooks["response"]
        if check_status not in hooks:
            hooks.append(check_status)
        try:
            return send(client=client, **arguments)
        except httpx.HTTPError as error:
            pause = max(retry_after(error), random.uniform(0.05, 0.1) * min(attempt, 20))
            if not is_temporary(error) or time.monotonic() + pause >= deadline:
                raise
        # Later calls try this node last.
        clients[:] = sorted(clients, key=lambda other: other is client)
        time.sleep(pause)
    raise ValueError("the list of clients is empty")

def write_once(clients: Clients, command: Any, seconds: float = 60, key: str | None = None) -> Any:
    key = key or str(uuid.uuid4())
    try:
        return retry(clients, write.sync, seconds, body=command, idempotency_key=key)
    except Exception as error:
        raise WriteError(key, error) from error
# ANCHOR_END: retries

# ANCHOR: follow
import logging, httpx_sse
from typing import Iterator

def follow(http: httpx.Client, urls: list[str], after: str = "") -> Iterator[httpx_sse.ServerSentEvent]:
    for url in itertools.cycle(urls):
        try:
            with http.stream("GET", url, headers={"last-event-id": after}, timeout=12) as response:
                check_status(response)
                for event in httpx_sse.EventSource(response).iter_sse():
                    after = event.id or after
                    if event.event in ("message", "behind"):
                        yield event
        except httpx.HTTPError as error:
            logging.warning("cannot follow %s: %r", url, error)
        time.sleep(1)
# ANCHOR_END: follow

count, addresses = int(sys.argv[1]), sys.argv[2:]
events = follow(httpx.Client(), [f"http://{address}/sales" for address in addresses], "0")
followed = ThreadPoolExecutor().submit(lambda: [event.json() for event in itertools.islice(events, count)])

from service_client.models import Buy, CommandBuy

clients = [Client(f"http://{address}", timeout=httpx.Timeout(10)) for address in addresses]
for _ in range(count):
    print(write_once(clients, CommandBuy(Buy(show="opera", seats=1))).ticket, flush=True)
assert followed.result() == list(range(1, count + 1))
