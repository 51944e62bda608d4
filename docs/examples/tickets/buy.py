"""Buys tickets, and prints their numbers. Arguments: the count, and the address of each node."""

import sys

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
            if response.status_code not in (429, 502, 503, 504):
                return response.parsed
        except httpx.TransportError:
            pass
        time.sleep(0.1)
    raise TimeoutError(f"the write with the key {key} may have been applied")
# ANCHOR_END: retries

count, addresses = int(sys.argv[1]), sys.argv[2:]
# ANCHOR: use
from service_client.models import Buy

clients = [Client(f"http://{address}", timeout=httpx.Timeout(10)) for address in addresses]
for _ in range(count):
    print(write_once(clients, Buy(show="opera", seats=1)).ticket, flush=True)
# ANCHOR_END: use
