"""Takes a lock, works for some seconds, and releases the lock. The exit code is 0 only if the work is complete."""

import sys

from common import Failure, Lease, b64, call, run


def fenced_put(lock_key: str, token: int, key: str, value: str) -> None:
    """Writes only if this process still holds the lock."""
    transaction = {
        "compare": [{"key": b64(lock_key), "target": "CREATE", "result": "EQUAL", "create_revision": token}],
        "success": [{"request_put": {"key": b64(key), "value": b64(value)}}],
    }
    if not call(lambda client: client.transaction(transaction)).get("succeeded"):
        raise Failure("the write was refused: the lock is lost")


def main(name: str, seconds: str) -> None:
    if not seconds.isdecimal() or int(seconds) == 0:
        sys.exit("SECONDS must be a whole number above 0")

    with Lease() as lease:
        lock_key, token = lease.wait_for_turn("lock/lock", name)
        print(f"held, token {token}", flush=True)
        try:
            # Replace this loop with your work. Call lease.check() or lease.sleep() between short steps.
            for _ in range(int(seconds)):
                lease.wait_for(lambda: fenced_put(lock_key, token, f"{name}-data", str(token)))
                lease.sleep(1)
        finally:
            print("stopped", flush=True)


if __name__ == "__main__":
    run(main, "lock.py NAME SECONDS")
