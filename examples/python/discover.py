"""Prints the name and address of each instance of a service."""

import contextlib
import json

from common import call, run


def main(service: str) -> None:
    prefix = f"{service}/"
    for value, metadata in call(lambda client: client.get_prefix(prefix.encode())):
        # Skip values that are not instances.
        with contextlib.suppress(ValueError, KeyError, TypeError):
            if isinstance(address := json.loads(value)["Addr"], str):
                print(metadata["key"].decode().removeprefix(prefix), address)


if __name__ == "__main__":
    run(main, "discover.py SERVICE")
