"""Prints the keys with a prefix, then each change, until the program is stopped."""

import contextlib
import json
import sys
import time

from common import Failure, call, connect, endpoints, key_range, run, text
from requests import RequestException

# The revision of each key's last change. Keys and values are in base64, as the member sends them.
known: dict[str, str] = {}


# Replace the print calls of put and delete with your work.
def put(kv: dict[str, str]) -> None:
    if known.get(kv["key"]) != kv["mod_revision"]:
        known[kv["key"]] = kv["mod_revision"]
        print("PUT", text(kv["key"]), text(kv.get("value", "")), flush=True)


def delete(key: str) -> None:
    del known[key]
    print("DELETE", text(key), flush=True)


def read(keys: dict[str, str]) -> int:
    """Applies the difference between the known keys and the store. Returns the revision of the read."""
    reply = call(lambda client: client.post(client.get_url("kv/range"), json=keys))
    present = {kv["key"]: kv for kv in reply.get("kvs", [])}
    for kv in present.values():
        put(kv)
    for key in sorted(known.keys() - present.keys()):
        delete(key)
    return int(reply["header"]["revision"])


def watch(keys: dict[str, str], start_revision: int) -> None:
    """Applies changes until the watch ends. etcd3gw's watch() reports neither a compaction nor a broken connection."""
    client = connect(endpoints[0], timeout=None)
    with client.session.post(
        client.get_url("watch"),
        json={"create_request": {**keys, "start_revision": start_revision}},
        headers={"Grpc-Metadata-hasleader": "true"},  # A member without a leader ends the watch.
        timeout=30,  # After 30 silent seconds the member may be dead.
        stream=True,
    ) as response:
        for line in filter(None, response.iter_lines(chunk_size=65536)):
            result = json.loads(line).get("result")
            # The member cancels the watch if it needs a revision that is compacted.
            if result is None or result.get("canceled"):
                print("the watch ended:", line.decode(), file=sys.stderr)
                return
            for event in result.get("events", []):
                if event.get("type") == "DELETE":
                    delete(event["kv"]["key"])
                else:
                    put(event["kv"])


def main(prefix: str) -> None:
    keys = key_range(prefix)
    while True:
        with contextlib.suppress(Failure, RequestException):
            revision = read(keys)
            watch(keys, revision + 1)
        time.sleep(1)


if __name__ == "__main__":
    run(main, "follow.py PREFIX")
