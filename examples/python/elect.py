"""Campaigns in an election until the program is stopped."""

import math
import sys
import time

from common import Failure, Lease, b64, run


def campaign(name: str, value: str) -> None:
    with Lease() as lease:
        _, token = lease.wait_for_turn("election/campaign", name, value=b64(value))
        print(f"leader, token {token}", flush=True)
        try:
            # Replace this line with the leader's work. Call lease.check() or lease.sleep() between short steps.
            lease.sleep(math.inf)
        finally:
            print("follower", flush=True)


def main(name: str, value: str) -> None:
    while True:
        try:
            campaign(name, value)
        except Failure as failure:
            print(failure, file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    run(main, "elect.py NAME VALUE")
