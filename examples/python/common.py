"""Requests and leases for the programs in this folder. They need Python 3.15 and `pip install etcd3gw`."""

import base64
import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Self
from urllib.parse import urlsplit

from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from requests import RequestException

TTL = int(os.environ.get("LEASE_TTL") or 10)
REQUEST_ERRORS = (Etcd3Exception, RequestException)

# The first endpoint is the current member.
endpoints = (os.environ.get("ETCDCTL_ENDPOINTS") or "127.0.0.1:2379").split(",")


class Failure(Exception):
    """No member served a request, or the lease may be lost."""


def run(main: Callable[..., None], usage: str) -> None:
    """Calls main with the arguments. SIGTERM and Ctrl-C raise SystemExit, so `with` blocks release their leases."""
    if len(sys.argv) != len(usage.split()) or not all(sys.argv):
        sys.exit(f"usage: {usage}")
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(str(failure))


def b64(data: str | bytes) -> str:
    """The JSON API takes keys and values in base64."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def text(encoded: str) -> str:
    return base64.b64decode(encoded).decode(errors="replace")


def key_range(prefix: str) -> dict[str, str]:
    """Returns the JSON fields that select the keys with a prefix. UTF-8 text never contains the byte 0xff."""
    return {"key": b64(prefix), "range_end": b64(prefix.encode() + b"\xff")}


def connect(endpoint: str, timeout: float | None) -> Etcd3Client:
    """Pass keys and values to the client as bytes: it encodes str as Latin-1, and other clients use UTF-8."""
    url = urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")
    return Etcd3Client(url.hostname or "", url.port or 2379, url.scheme, timeout=timeout, api_path="/v3/")


def report_failure(endpoint: str, error: Exception) -> None:
    """Prints the error and moves the member to the end of the list."""
    print(f"{endpoint}: {getattr(error, 'detail_text', None) or repr(error)}", file=sys.stderr)
    endpoints[:] = sorted(endpoints, key=lambda other: other == endpoint)


def call[T](request: Callable[[Etcd3Client], T]) -> T:
    """Tries each member once. The request must be safe to repeat."""
    for endpoint in endpoints.copy():
        try:
            return request(connect(endpoint, timeout=5))
        except REQUEST_ERRORS as error:
            report_failure(endpoint, error)
    raise Failure("no member served the request")


class Lease:
    """A lease that a thread renews every second. The end of the `with` block revokes it, which deletes its keys."""

    def __init__(self) -> None:
        sent, self.granted = call(lambda client: (time.monotonic(), client.lease(TTL)))
        self.id = self.granted.id
        # The lease counts as lost after 80% of its TTL, measured from before the request. The rest is the time to stop.
        self._deadline = sent + 0.8 * TTL
        self._waiting_at: str | None = None
        self._closed = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self._renew, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        # If the request fails, the lease expires.
        with contextlib.suppress(Failure):
            call(lambda client: client.post(client.get_url("lease/revoke"), json={"ID": self.id}))

    def _renew(self) -> None:
        while not self._closed.wait(1) and (sent := time.monotonic()) < self._deadline:
            endpoint = self._waiting_at or endpoints[0]
            client = connect(endpoint, timeout=2)
            try:
                # An error in the stream has no "result". The result for a lease that is gone has no "TTL".
                result = client.post(client.get_url("lease/keepalive"), json={"ID": self.id})["result"]
                self._deadline = sent + 0.8 * int(result.get("TTL", 0))
            except (*REQUEST_ERRORS, KeyError) as error:
                report_failure(endpoint, error)

    def check(self) -> None:
        """Raises Failure if the lease may be lost."""
        if time.monotonic() >= self._deadline:
            raise Failure("the lease may be lost")

    def sleep(self, seconds: float) -> None:
        """Sleeps, but raises Failure as soon as the lease may be lost."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(0.05)
            self.check()

    def wait_for[T](self, function: Callable[[], T]) -> T:
        """Returns the function's result, but raises Failure as soon as the lease may be lost. The function runs on."""
        result: Future[T] = Future()

        def run_function() -> None:
            try:
                result.set_result(function())
            except Exception as error:  # noqa: BLE001 - result() raises it in the caller.
                result.set_exception(error)

        threading.Thread(target=run_function, daemon=True).start()
        while not result.done():
            self.sleep(0.05)
        self.check()
        return result.result()

    def wait_for_turn(self, path: str, name: str, **fields: str) -> tuple[str, int]:
        """Waits in the queue of a lock or an election. Returns the holder's key and its fencing token.

        After a failure, use a new lease: the member deletes the key of a broken request, possibly much later.
        """
        # Only the member with the request gets the renewals. If it hangs, the lease ends and does not block the queue.
        endpoint = self._waiting_at = endpoints[0]
        client = connect(endpoint, timeout=None)
        request = {"name": b64(name), "lease": self.id, **fields}
        try:
            self.wait_for(lambda: client.post(client.get_url(path), json=request))
        except REQUEST_ERRORS as error:
            report_failure(endpoint, error)
            raise Failure(f"the wait for {name} failed") from error
        self._waiting_at = None

        key = f"{name}/{self.id:x}"
        found = self.wait_for(lambda: call(lambda client: client.get(key.encode(), metadata=True)))
        if not found:
            raise Failure(f"{key} was deleted")
        return key, int(found[0][1]["create_revision"])
