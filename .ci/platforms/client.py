"""A client without retries, which remembers its acknowledged writes."""

import base64
import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

from shell import Failure, expect

MAX_WRITES = 10_000


class Client:
    def __init__(self, address: str, certs: str | None = None) -> None:
        self.address = address
        self.certs = certs
        self.acknowledged: set[str] = set()

    def connect(self) -> HTTPConnection:
        if not self.certs:
            return HTTPConnection(self.address, timeout=10)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(f"{self.certs}/ca.pem")
        tls.load_cert_chain(f"{self.certs}/cert.pem", f"{self.certs}/key.pem")
        return HTTPSConnection(self.address, timeout=10, context=tls)

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Uses a new connection, so a load balancer can choose any node."""
        try:
            with closing(self.connect()) as connection:
                connection.request("POST", path, json.dumps(body))
                response = connection.getresponse()
                text = response.read().decode()
            expect(response.status == 200, f"{response.status} {text}")
            return json.loads(text)
        except (OSError, HTTPException, Failure) as error:
            raise Failure(f"POST {path} failed at {time.strftime('%X')}: {error}") from error

    def put(self) -> None:
        key = base64.b64encode(b"%d" % time.time_ns()).decode()
        self.post("/v3/kv/put", {"key": key, "value": key})
        self.acknowledged.add(key)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Writes up to ten keys per second during the block. Every write must succeed."""
        done = threading.Event()
        errors: list[Exception] = []

        def write_keys() -> None:
            try:
                for _ in range(MAX_WRITES):
                    self.put()
                    if done.wait(0.1):
                        return
            except Exception as error:
                errors.append(error)

        writer = threading.Thread(target=write_keys)
        writer.start()
        try:
            yield
        finally:
            done.set()
            writer.join()
        if errors:
            raise errors[0]

    def expect_all_writes(self) -> None:
        response = self.post("/v3/kv/range", {"key": "AA==", "range_end": "AA==", "keys_only": True})
        lost = self.acknowledged - {entry["key"] for entry in response.get("kvs", [])}
        expect(self.acknowledged, "the client has written nothing")
        expect(not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost")
        print(f"    all {len(self.acknowledged)} acknowledged writes exist")
