"""Prints the name and address of each instance of a service."""

import contextlib
import json

from common import call, key_range, run, text


def main(service: str) -> None:
    prefix = f"{service}/"
    # etcd3gw's get_prefix() also returns other keys if the prefix is not ASCII.
    reply = call(lambda client: client.post(client.get_url("kv/range"), json=key_range(prefix)))
    for kv in reply.get("kvs", []):
        # Skip values that are not instances.
        with contextlib.suppress(ValueError, KeyError, TypeError):
            if isinstance(address := json.loads(text(kv["value"]))["Addr"], str):
                print(text(kv["key"]).removeprefix(prefix), address)


if __name__ == "__main__":
    run(main, "discover.py SERVICE")
