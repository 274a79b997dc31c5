"""Runs the programs of docs/recipes.md and `quorate ctl` against each other, and compares the page with the files.

`cargo xtask test-clients` builds the Rust examples and the protoc substitute before this file runs.
"""

import base64
import collections
import contextlib
import functools
import json
import os
import pathlib
import re
import shlex
import socket
import subprocess
import sys
import textwrap
import threading
import urllib.request

import pytest
from harness import CASE_LIMIT, READY_LIMIT, Server, eventually, program

ROOT = pathlib.Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"
RUST_TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "rust-client"
LANGUAGES = ["curl", "python", "go"]

LONG_TTL = 120
"""Seconds. Longer than a test waits, so a key that disappears was released and did not expire."""

FOREVER = "1000"
"""Seconds of work under a lock that the test ends."""


def b64(text):
    return base64.b64encode(text.encode()).decode()


class Process:
    """A running program whose output goes to files."""

    def __init__(self, command, environment, path):
        self.command = command
        self.output, self.errors = path.with_suffix(".out"), path.with_suffix(".err")
        with self.output.open("wb") as output, self.errors.open("wb") as errors:
            self.popen = subprocess.Popen(
                ["setpriv", "--pdeathsig", "TERM", "--", *command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
            )

    def lines(self):
        """Returns the complete lines of the output so far."""
        return self.output.read_text(errors="replace").split("\n")[:-1]

    def await_line(self, line):
        eventually(f"{self.command} prints {line!r}", lambda: line in self.lines())

    def tokens(self):
        """Returns the fencing tokens that the program has announced."""
        return [int(line.split()[-1]) for line in self.lines() if ", token " in line]

    def wait(self):
        return self.popen.wait(READY_LIMIT)

    def terminate(self):
        self.popen.terminate()
        return self.wait()


class Proxy:
    """A TCP proxy in front of the server that can hold requests back and break connections."""

    def __init__(self, server, hold_after=None):
        """Requests are held from the first reply that contains the text `hold_after`, plain or in base64."""
        self.target = (server.host, server.port)
        self.markers = [hold_after.encode(), b64(hold_after).encode()] if hold_after else []
        self.forwarding = threading.Event()
        self.forwarding.set()
        self.sockets = []
        self.listener = socket.create_server((server.host, 0))
        self.endpoint = f"{server.host}:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                server = socket.create_connection(self.target)
                self.sockets += [client, server]
                threading.Thread(target=self._copy, args=(client, server, True), daemon=True).start()
                threading.Thread(target=self._copy, args=(server, client, False), daemon=True).start()

    def _copy(self, source, destination, is_request):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if is_request:
                    self.forwarding.wait()
                elif any(marker in data for marker in self.markers):
                    self.markers = []
                    self.forwarding.clear()
                destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)

    def break_connections(self):
        for connection in self.sockets.copy():
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def close(self):
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.break_connections()
        self.forwarding.set()
        for connection in [self.listener, *self.sockets]:
            connection.close()


class Scene:
    """The programs and proxies of one test, and the test's own access to the server."""

    def __init__(self, server, go_program, folder):
        self.server, self.go_program, self.folder = server, go_program, folder
        self.processes, self.proxies = [], []

    def start(self, language, job, *arguments, ttl=LONG_TTL, endpoints=None):
        """Starts a job with the arguments of the curl, Python and Go programs, in any language."""
        endpoints = endpoints or self.server.endpoint
        if language == "curl":
            command = [EXAMPLES / f"curl/{job}.sh", *arguments]
        elif language == "python":
            command = [sys.executable, "-B", EXAMPLES / f"python/{job}.py", *arguments]
        elif language == "go":
            command = [self.go_program, job, *arguments]
        elif language == "ctl":
            # `ctl lock` without a command holds the lock until it is stopped.
            words = arguments[:1] if job == "lock" else arguments
            flags = [f"--ttl={ttl}"] if job in ("lock", "register") else []
            command = [self.folder / "quorate", "ctl", job.replace("follow", "observe"), *words, *flags]
        else:
            example = RUST_TARGET / "debug/examples" / {"elect": "election", "follow": "observe"}.get(job, job)
            assert example.exists(), f"{example} is missing: run `cargo xtask test-clients`"
            namespace, path = arguments[0].rstrip("/").split("/", 1)
            flags = ["--endpoints", endpoints, "--namespace", namespace, "--ttl", ttl]
            command = [example, *flags, path, *([] if job == "lock" else arguments[1:])]

        # A proxy or credentials in the developer's environment must not reach the programs.
        environment = {"PATH": os.environ["PATH"], "ETCDCTL_ENDPOINTS": endpoints, "LEASE_TTL": str(ttl)}
        process = Process([str(word) for word in command], environment, self.folder / str(len(self.processes)))
        self.processes.append(process)
        return process

    def enqueue(self, language, job, name, argument, **options):
        """Starts a lock or an election and waits for its key. Returns the process and the key."""
        known = {kv["key"] for kv in self.keys(f"{name}/")}
        process = self.start(language, job, name, argument, **options)
        added = eventually(f"{language} queues", lambda: [kv for kv in self.keys(f"{name}/") if kv["key"] not in known])
        return process, added[0]

    def proxy(self, hold_after=None):
        self.proxies.append(Proxy(self.server, hold_after))
        return self.proxies[-1]

    def call(self, path, **request):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(
            f"http://{self.server.endpoint}/v3/{path}", json.dumps(request).encode(), READY_LIMIT
        ) as reply:
            return json.load(reply)

    def keys(self, prefix):
        """Returns the keys with a prefix, oldest first."""
        kvs = self.call("kv/range", key=b64(prefix), range_end=b64(prefix + "~")).get("kvs", [])
        return sorted(kvs, key=lambda kv: int(kv["create_revision"]))

    def put(self, key, value):
        return int(self.call("kv/put", key=b64(key), value=b64(value))["header"]["revision"])

    def delete(self, key):
        return int(self.call("kv/deleterange", key=b64(key))["header"]["revision"])

    def close(self):
        """Stops the programs, and prints their output, which pytest shows after a failure."""
        for proxy in self.proxies:
            proxy.close()
        for process in self.processes:
            process.popen.terminate()
        for process in self.processes:
            # A Go program whose proxy is gone tries to revoke its lease for seconds.
            if process.command[0] == str(self.go_program):
                process.popen.kill()
            process.wait()
            print(process.command, *process.lines(), process.errors.read_text(errors="replace"), sep="\n")
        print(self.server.log())


@pytest.fixture(scope="module")
def server():
    server = Server(program("QUORATE_BIN", "etcd"))
    yield server.await_ready()
    server.remove()


@pytest.fixture(scope="module")
def go_program(tmp_path_factory):
    path = tmp_path_factory.mktemp("go") / "recipes"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", path], cwd=EXAMPLES / "go", check=True, timeout=CASE_LIMIT)
    return path


@pytest.fixture
def scene(server, go_program, tmp_path):
    # The program chooses its commands by the name under which it is called.
    (tmp_path / "quorate").symlink_to(server.binary)
    scene = Scene(server, go_program, tmp_path)
    yield scene
    scene.close()


def test_every_language_finds_the_instances_of_the_others(scene):
    """The name is not ASCII, because etcd3gw encodes text as Latin-1 and the other clients use UTF-8."""
    addresses = {language: f"10.0.0.{n}:80" for n, language in enumerate(sorted([*LANGUAGES, "ctl", "rust"]))}
    with socket.socket() as dead_member:
        dead_member.bind((scene.server.host, 0))
        endpoints = f"{scene.server.host}:{dead_member.getsockname()[1]},http://{scene.server.endpoint}"
        instances = {
            language: scene.start(language, "register", "services/wéb", language, address, endpoints=endpoints)
            for language, address in addresses.items()
        }
        eventually("all register", lambda: len(scene.keys("services/wéb/")) == len(addresses))
        for language, address in addresses.items():
            (kv,) = scene.keys(f"services/wéb/{language}")
            assert json.loads(base64.b64decode(kv["value"])) == {"Op": 0, "Addr": address, "Metadata": None}

        scene.put("services/wéb2/other", '{"Addr": "another service"}')
        finders = {language: scene.start(language, "discover", "services/wéb") for language in addresses}
        finders.pop("rust").await_line("[" + " ".join(f"{name}={address}" for name, address in addresses.items()) + "]")
        for finder in finders.values():
            assert finder.wait() == 0
            assert finder.lines() == [f"{name} {address}" for name, address in addresses.items()]

        for language in LANGUAGES:
            instances[language].terminate()
            assert not scene.keys(f"services/wéb/{language}")


def test_values_that_are_not_instances_are_skipped(scene):
    for name, value in {"a": "text", "b": "5", "c": "", "d": '{"Addr": null}', "e": '{"Addr": "h:1"}'}.items():
        scene.put(f"services/mixed/{name}", value)
    for finder in [scene.start(language, "discover", "services/mixed") for language in LANGUAGES]:
        assert (finder.wait(), finder.lines()) == (0, ["e h:1"])


@pytest.mark.parametrize("job", ["lock", "elect"])
def test_one_process_has_the_turn_and_passes_it_on(scene, job):
    name = f"my_app/{job}-é"
    order = ["ctl", "rust", *LANGUAGES, "ctl"]
    queue = [scene.enqueue(language, job, name, FOREVER if job == "lock" else language) for language in order]

    def has_announced(process):
        return any(", token " in line or line.startswith(name) for line in process.lines())

    tokens = []
    for position, (language, (process, kv)) in enumerate(zip(order, queue)):
        eventually(f"{language} has the turn", lambda process=process: has_announced(process))
        assert not any(has_announced(waiter) for waiter, _ in queue[position + 1 :])
        if language != "ctl":
            assert process.tokens() == [int(kv["create_revision"])]
            tokens += process.tokens()
        if job == "elect":
            assert scene.call("election/leader", name=b64(name))["kv"]["value"] == b64(language)

        code = process.terminate()
        if language == "rust":
            # The Rust examples do not handle SIGTERM.
            scene.call("lease/revoke", ID=kv["lease"])
        assert kv not in scene.keys(f"{name}/")
        if job == "lock" and language in LANGUAGES:
            assert code != 0, "the work is not complete"
    assert tokens == sorted(set(tokens))


def test_a_lock_program_ends_after_its_work_after_a_refused_write_and_while_it_waits(scene):
    """The three cases share a test because each of them takes a second."""
    complete = {language: scene.start(language, "lock", f"complete/{language}", "1") for language in LANGUAGES}
    fenced = {language: scene.start(language, "lock", f"fenced/{language}", FOREVER) for language in LANGUAGES}
    deleted_at = {}
    for language in LANGUAGES:
        eventually(f"{language} writes", lambda language=language: scene.keys(f"fenced/{language}-data"))
        # The lease lives on, so only the comparison in the transaction can stop the holder.
        (kv,) = scene.keys(f"fenced/{language}/")
        deleted_at[language] = scene.delete(base64.b64decode(kv["key"]).decode())

    _, held = scene.enqueue("ctl", "lock", "busy", FOREVER)
    for language in LANGUAGES:
        waiter, _ = scene.enqueue(language, "lock", "busy", FOREVER)
        assert waiter.terminate() != 0
        assert (waiter.lines(), scene.keys("busy/")) == ([], [held])

    for language, holder in complete.items():
        assert holder.wait() == 0
        assert not scene.keys(f"complete/{language}/")
        assert [kv["value"] for kv in scene.keys(f"complete/{language}-data")] == [b64(str(*holder.tokens()))]

    for language, holder in fenced.items():
        assert holder.wait() == 1
        assert int(scene.keys(f"fenced/{language}-data")[0]["mod_revision"]) < deleted_at[language]


def test_programs_start_over_after_a_revoked_lease(scene):
    instances = [scene.start(language, "register", "revoked/web", language, "a:1") for language in LANGUAGES]
    leaders = [scene.start(language, "elect", f"revoked/{language}", language) for language in LANGUAGES]
    eventually("all start", lambda: all(process.lines() for process in instances + leaders))

    for kv in scene.keys("revoked/"):
        scene.call("lease/revoke", ID=kv["lease"])

    eventually("all start over", lambda: all(len(process.lines()) == 3 for process in instances + leaders))
    assert len(scene.keys("revoked/")) == len(instances + leaders)
    for instance in instances:
        assert [line.split()[0] for line in instance.lines()] == ["registered", "lost", "registered"]
    for leader in leaders:
        assert leader.lines()[1] == "follower"
        assert leader.tokens()[0] < leader.tokens()[1]


def test_a_cut_off_holder_stops_before_its_lease_expires(scene):
    """In the same seconds, leaders whose member dies renew at another, and waiters at a hung member leave the queue."""
    hanging, dying = scene.proxy(), scene.proxy()
    cut_off = {"ttl": 6, "endpoints": hanging.endpoint}
    hangs_first = {"ttl": 6, "endpoints": f"{hanging.endpoint},{scene.server.endpoint}"}
    dies_first = {"ttl": 6, "endpoints": f"{dying.endpoint},{scene.server.endpoint}"}

    # These leases are the oldest, so without renewals they would expire before the others.
    survivors = [scene.start(language, "elect", f"survivor/{language}", "v", **dies_first) for language in LANGUAGES]
    eventually("the survivors lead", lambda: all(process.tokens() for process in survivors))
    holders = {
        f"cut/{language}-{job}/": scene.start(language, job, f"cut/{language}-{job}", FOREVER, **cut_off)
        for language in LANGUAGES
        for job in ("lock", "elect")
    }
    scene.enqueue("ctl", "elect", "hung", "v")
    waiting = [scene.enqueue(language, "elect", "hung", "v", **hangs_first)[1] for language in ("curl", "python")]
    eventually("the holders start", lambda: all(process.tokens() for process in holders.values()))

    hanging.forwarding.clear()
    dying.close()

    def all_expired():
        expired = [prefix for prefix in holders if not scene.keys(prefix)]
        for prefix in expired:
            assert holders[prefix].lines()[-1] in ("stopped", "follower"), f"{prefix} is free, and its holder works on"
        return len(expired) == len(holders)

    eventually("the leases expire", all_expired)
    eventually("the hung waits end", lambda: not any(kv in waiting for kv in scene.keys("hung/")))
    assert [len(process.lines()) for process in survivors] == [1] * len(survivors)
    assert len(scene.keys("survivor/")) == len(survivors)


def changes(language, process, prefix):
    """Returns what a follower has printed, as (path, value) with None for a deletion."""
    text = "".join(f"{line}\n" for line in process.lines())
    if language == "rust":
        found = re.findall(r"^\d+ (-?)\w+/(\w+)=?(.*)$", text, re.MULTILINE)
    else:
        found = re.findall(rf"^(?:PUT|(DELETE))\s{prefix}(\w+)(?(1)|\s(.*))$", text, re.MULTILINE)
    return [(path, None if deleted else value) for deleted, path, value in found]


@pytest.mark.parametrize("compacted", [False, True])
def test_followers_have_no_gap(scene, compacted):
    prefix = f"follow/gap{int(compacted)}/"
    expected = [("gone", "old"), ("same", "the first value")]
    for path, value in expected:
        scene.put(prefix + path, value)
    proxies = {language: scene.proxy(hold_after="the first value") for language in [*LANGUAGES, "ctl", "rust"]}
    followers = {
        language: scene.start(language, "follow", prefix, endpoints=proxies[language].endpoint) for language in proxies
    }

    def await_changes():
        for language, follower in followers.items():
            seen = functools.partial(changes, language, follower, prefix)
            # After 30 silent seconds a follower reads again, which would hide a watch that is stuck.
            eventually(f"{language} prints the changes", lambda seen=seen: len(seen()) >= len(expected), limit=20)
            # The order within the difference after a compaction is not specified.
            arrange = collections.Counter if compacted else list
            assert arrange(seen()) == arrange(expected), language

    # Each follower has read the keys, and its proxy holds the watch request.
    eventually("all have read", lambda: not any(proxy.forwarding.is_set() for proxy in proxies.values()))
    scene.put(prefix + "new", "1")
    scene.delete(prefix + "gone")
    scene.put(prefix.rstrip("/") + "0", "outside of the prefix")
    revision = scene.put(prefix + "new", "two words")
    if compacted:
        scene.call("kv/compaction", revision=revision)
    for proxy in proxies.values():
        proxy.forwarding.set()

    expected += [*([] if compacted else [("new", "1")]), ("gone", None), ("new", "two words")]
    await_changes()
    if compacted:
        return

    # The followers miss a put and a deletion while their connections are broken.
    for proxy in proxies.values():
        proxy.forwarding.clear()
        proxy.break_connections()
    scene.put(prefix + "empty", "")
    scene.delete(prefix + "same")
    for proxy in proxies.values():
        proxy.forwarding.set()
    expected += [("empty", ""), ("same", None)]
    await_changes()


def test_the_page_shows_the_text_of_the_files():
    """Each block of Python or Go, and each block after "from FILE", is an excerpt of that file."""
    page = (ROOT / "docs/recipes.md").read_text()
    checked = set()
    for paragraph, language, block in re.findall(r"((?:^.+\n)+)\n```(\w+)\n((?s:.*?))```$", page, re.MULTILINE):
        link = re.search(r"from \[.*?\]\(\.\./examples/(.*?)\)", paragraph)
        assert link or language not in ("python", "go"), f"no file is named for:\n{block}"
        if link:
            lines = (EXAMPLES / link[1]).read_text().splitlines(keepends=True)
            excerpts = ["".join(lines[start : start + block.count("\n")]) for start in range(len(lines))]
            assert block in map(textwrap.dedent, excerpts), f"{link[1]} does not contain:\n{block}"
            checked.add(link[1])
    jobs = ("register", "lock", "elect", "follow")
    assert checked >= {path.format(job) for job in jobs for path in ("curl/{}.sh", "python/{}.py", "go/{}.go")}


def test_the_go_module_has_the_versions_of_the_go_tests():
    """With other versions, the examples would compile the client a second time."""

    def versions(folder):
        return dict(re.findall(r"^\t(\S+) (v\S+)", (folder / "go.mod").read_text(), re.MULTILINE))

    examples, tests = versions(EXAMPLES / "go"), versions(ROOT / "tests/go")
    assert "go.etcd.io/etcd/client/v3" in examples
    assert examples == {module: tests.get(module, version) for module, version in examples.items()}


def test_the_command_of_the_manual_builds_protoc():
    page = (ROOT / "docs/rust-library.md").read_text()
    ((build, path),) = re.findall(r"^(cargo build .*)\nexport PROTOC=\$PWD/(.*)$", page, re.MULTILINE)

    # The page names the folder in which xtask builds, unless CARGO_TARGET_DIR moves it. So cargo compiles nothing.
    def moved(word):
        return word.replace("target/rust-client", str(RUST_TARGET))

    command = [*map(moved, shlex.split(build)), "--message-format=json"]
    built = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True, timeout=CASE_LIMIT)

    # The file exists whatever the command does, so cargo must name it as a result.
    protoc = ROOT / moved(path)
    assert str(protoc) in [json.loads(line).get("executable") for line in built.stdout.splitlines()]
    assert subprocess.check_output([protoc, "--version"], timeout=READY_LIMIT).startswith(b"libprotoc ")
