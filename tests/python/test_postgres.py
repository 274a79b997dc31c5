"""Two PostgreSQL servers kept by real Patronis, whose leader is in the store: what a database's users notice of it.

Each case runs against etcd (3.4 for v2) and Quorate. PostgreSQL is Debian's.
"""

import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import urllib.error
import urllib.request

import psycopg
import pytest

from harness import CALL_LIMIT, Pair, _address, eventually

TAKE_OVER_LIMIT = 60.0
"""Seconds until another database leads: the dead one's time to live, and PostgreSQL's own start, on a busy machine."""

CREATE_LIMIT = 240.0
"""Seconds until a new database runs. Creating or copying its files can take more than a minute on a busy machine."""

SETTINGS = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9, "postgresql": {"use_pg_rewind": False}}


def bin_dir():
    """Where PostgreSQL's programs are: Debian keeps them out of PATH."""
    found = sorted(pathlib.Path("/usr/lib/postgresql").glob("*/bin/pg_controldata")) or [shutil.which("pg_controldata")]
    assert found[-1], "PostgreSQL is missing: Debian's package postgresql"
    return str(pathlib.Path(found[-1]).parent)


class Database:
    """One PostgreSQL and the Patroni that keeps it."""

    def __init__(self, side, interface, name):
        self.name = name
        # Each listener has a host of its own, because a port is free again until its server has started.
        self.address, self.page = _address(), _address()
        self.folder = side.server.folder / name
        self.folder.mkdir()
        self.process = None
        settings = {
            "scope": "pg",
            "name": name,
            "restapi": {"listen": self.page, "connect_address": self.page},
            interface: {"host": side.server.endpoint},
            "bootstrap": {"dcs": SETTINGS, "initdb": ["no-sync", {"encoding": "UTF8"}]},
            "postgresql": {
                "listen": self.address,
                "connect_address": self.address,
                "data_dir": str(self.folder / "data"),
                "bin_dir": bin_dir(),
                "pgpass": str(self.folder / "pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["local all all trust", "host all all all trust", "host replication all all trust"],
                "parameters": {"unix_socket_directories": str(self.folder), "fsync": "off", "shared_buffers": "16MB"},
            },
        }
        (self.folder / "patroni.json").write_text(json.dumps(settings))
        self.start()

    def start(self):
        # PostgreSQL refuses to be root's: it sees another user, who owns what is root's.
        as_user = ["unshare", "--user", "--map-user=postgres", "--map-group=postgres"] if os.geteuid() == 0 else []
        patroni = str(pathlib.Path(sys.executable).parent / "patroni")
        command = ["setpriv", "--pdeathsig", "KILL", "--", *as_user, patroni, "patroni.json"]
        with open(self.folder / "log", "ab") as log:
            environment = {**os.environ, "NO_PROXY": "*"}
            self.process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)

    def kill(self):
        """Ends Patroni and its PostgreSQL as a power cut would."""
        self.process.kill()
        self.process.wait(CALL_LIMIT)
        file = self.folder / "data" / "postmaster.pid"
        if file.exists():
            try:
                os.kill(int(file.read_text().split()[0]), signal.SIGKILL)
            except ProcessLookupError:
                pass

    def state(self):
        """What Patroni tells of itself; nothing while it does not answer."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{self.page}/patroni", timeout=CALL_LIMIT) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as refused:
            return json.load(refused)
        except OSError:
            return {}

    def leads(self):
        # Patroni names the role before PostgreSQL listens.
        state = self.state()
        return state.get("role") == "primary" and state.get("state") == "running"

    def follows(self):
        state = self.state()
        return state.get("role") == "replica" and state.get("replication_state") == "streaming"

    def ask(self, statement):
        with psycopg.connect(f"postgresql://postgres@{self.address}", autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def log(self):
        return "\n".join((self.folder / "log").read_text(errors="replace").splitlines()[-15:])


@pytest.mark.parametrize("interface", ["etcd3", "etcd"])
def test_a_database_outlives_its_leader_and_a_restart_of_the_store(interface):
    pair = Pair(v2=interface == "etcd")
    databases = []

    def run(side):
        one = Database(side, interface, "one")
        databases.append(one)
        eventually("the first database", one.leads, CREATE_LIMIT)
        two = Database(side, interface, "two")
        databases.append(two)
        eventually("its replica", two.follows, CREATE_LIMIT)
        one.ask("create table kept (line text)")
        one.ask("insert into kept values ('before')")

        # The store is away for less than the leader's time to live, and nobody steps down.
        # Patroni is paused meanwhile: it steps down at once, also with etcd, if it refreshes its list of members during the outage.
        one.process.send_signal(signal.SIGSTOP)
        side.server.restart()
        one.process.send_signal(signal.SIGCONT)
        one.ask("insert into kept values ('the store came back')")
        rows = [("before",), ("the store came back",)]
        eventually("both lines at the replica", lambda: two.ask("select * from kept") == rows, TAKE_OVER_LIMIT)
        side.note("still leading, never replaced", (one.leads(), one.state()["timeline"]))

        one.kill()
        eventually("another leader", two.leads, TAKE_OVER_LIMIT)
        two.ask("insert into kept values ('after')")
        side.note("nothing lost", two.ask("select * from kept"))
        one.start()
        eventually("the old leader as a replica", one.follows, TAKE_OVER_LIMIT)
        eventually("the line it missed", lambda: len(one.ask("select * from kept")) == 3, TAKE_OVER_LIMIT)
        side.note("timelines", [database.state()["timeline"] for database in [one, two]])

    try:
        pair.both(run)
    except AssertionError:
        for database in databases:
            print(f"{database.folder}:\n{database.log()}")
        raise
    finally:
        for database in databases:
            database.kill()
        pair.remove()
