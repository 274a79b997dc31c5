"""Registers an instance of a service until the program is stopped."""

import json
import math
import sys
import time

from common import Failure, Lease, call, run


def register(key: str, address: str) -> None:
    value = json.dumps({"Op": 0, "Addr": address, "Metadata": None})
    with Lease() as lease:
        call(lambda client: client.put(key.encode(), value.encode(), lease.granted))
        print(f"registered {key}", flush=True)
        try:
            lease.sleep(math.inf)
        except Failure:
            print(f"lost {key}", flush=True)


def main(service: str, instance: str, address: str) -> None:
    while True:
        try:
            register(f"{service}/{instance}", address)
        except Failure as failure:
            print(failure, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    run(main, "register.py SERVICE INSTANCE ADDRESS")
