"""Buys tickets, and prints their numbers. The feed must have the same.

Arguments: the count, and the address of each node."""

import sys
from concurrent.futures import ThreadPoolExecutor

# ANCHOR: retries
import itertools, time, uuid
import httpx
from service_client import Client
from service_client.api.raft import write

def write_once(clients: list[Client], command, seconds: float = 60):
    key, deadline = str(uuid.uuid4()), time.monotonic() + seconds
    for client in itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.cycle(clients)):
        try:
            response = write.sync_detailed(client=client, body=command, idempotency_key=key)
            if response.status_code not in (408, 429, 502, 503, 504):
                return response.parsed
        except httpx.TransportError:
            pass
        time.sleep(0.1)
    raise TimeoutError(f"the write with the key {key} may have been applied")
# ANCHOR_END: retries

# ANCHOR: follow
import contextlib, httpx_sse

def follow(urls: list[str], after: str = ""):
    for url in itertools.cycle(urls):
        stream = httpx.stream("GET", url, headers={"last-event-id": after}, timeout=12)
        with contextlib.suppress(httpx.HTTPError), stream as response:
            for event in httpx_sse.EventSource(response).iter_sse():
                after = event.id or after
                if event.event in ("message", "behind"):
                    yield event
        time.sleep(1)
# ANCHOR_END: follow

count, addresses = int(sys.argv[1]), sys.argv[2:]
events = follow([f"http://{address}/sales" for address in addresses], "0")
followed = ThreadPoolExecutor().submit(lambda: [event.json() for event in itertools.islice(events, count)])
# ANCHOR: use
from service_client.models import Buy, CommandBuy

clients = [Client(f"http://{address}", timeout=httpx.Timeout(10)) for address in addresses]
for _ in range(count):
    print(write_once(clients, CommandBuy(Buy(show="opera", seats=1))).ticket, flush=True)
# ANCHOR_END: use
assert followed.result() == list(range(1, count + 1))
