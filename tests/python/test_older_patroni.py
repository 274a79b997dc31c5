"""Patroni 3.0.2 reads fields of JSON errors that only etcd 3.4 and 3.5 have. Each case runs against etcd 3.4 and Quorate."""

import json
import logging
import urllib.request

import pytest
from harness import CALL_LIMIT, Server, program
from patroni.dcs import get_dcs
from patroni.exceptions import DCSError
from patroni.version import __version__

logging.getLogger("patroni").addHandler(logging.NullHandler())


@pytest.fixture(params=[("OLD_ETCD", "etcd-old"), ("QUORATE_BIN", "etcd")], ids=["etcd", "quorate"])
def server(request):
    assert __version__ == "3.0.2"
    server = Server(program(*request.param), ["--strict-reconfig-check=false"])
    yield server.await_ready()
    server.remove()


def primary(server, **login):
    # With a shorter retry_timeout, Patroni gives up before the server answers with an error.
    settings = {"scope": "pg", "name": "one", "ttl": 90, "loop_wait": 1, "retry_timeout": 18}
    dcs = get_dcs({**settings, "etcd3": {"host": server.endpoint, **login}})
    assert dcs.attempt_to_acquire_leader()
    return dcs


def test_a_password_does_no_harm_while_authentication_is_off(server):
    primary(server, username="root", password="unused")


def test_a_lost_quorum_is_no_lost_lock(server):
    dcs = primary(server)

    # A second voter that never starts takes the quorum away.
    addition = json.dumps({"peerURLs": [f"http://{server.host}:1"]}).encode()
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(f"http://{server.endpoint}/v3/cluster/member/add", addition, CALL_LIMIT).close()

    # failsafe_mode acts on this error. The result False would demote the primary.
    with pytest.raises(DCSError):
        while dcs.update_leader(None):
            pass
