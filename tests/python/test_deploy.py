"""What operators get in `deploy`, each part run with the real program.

Prometheus is Debian's package `prometheus`, or lies in the folder that PROMETHEUS_HOME names.
"""

import configparser
import functools
import importlib
import json
import math
import os
import pathlib
import re
import shlex
import shutil
import socket
import ssl
import stat
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, Self

import etcd3gw
import pytest
import yaml

import harness
from harness import CALL_LIMIT, READY_LIMIT, eventually

DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"

VOTERS = ["m0", "m1", "m2"]

MEMBERS = [*VOTERS, "replica"]

RARE_METRICS = {
    "etcd_debugging_server_alarms",
    "etcd_network_snapshot_send_failures",
    "quorate_prefix_quota_limit",
    "quorate_prefix_quota_used",
}
"""Members show these only after something went wrong, or once a prefix has a quota."""

PAGES_WITH_OTHER_NAMES = {"formats.md", "rust-library.md", "testing.md"}
"""These name crates and buckets that look like metrics."""

METRIC = r"(?<![\w/-])(?:etcd|quorate|grpc_server)_\w*[a-z0-9]\b(?![*.]\w)"
"""The name of a metric in a text, but neither that of a file nor a prefix."""


def prometheus_program(name: str) -> str:
    """The path of `prometheus` or `promtool`."""
    home = os.environ.get("PROMETHEUS_HOME")
    found = shutil.which(name, path=home)
    if not found:
        where = home or "the PATH"
        pytest.fail(
            f"{name} is not in {where}: install Debian's package prometheus, or set PROMETHEUS_HOME", pytrace=False
        )
    return found


def free_address() -> str:
    """host:port on the loopback interface that no other process uses."""
    return str(harness._address())


def fetch(url: str) -> str:
    """The body of a page that answers with 200."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, timeout=CALL_LIMIT) as reply:
        return str(reply.read().decode())


def answers(url: str) -> bool:
    """Whether a page answers with 200."""
    try:
        fetch(url)
    except OSError:
        return False
    return True


class Daemon:
    """A process that runs until the `with` block ends, with its log."""

    def __init__(self, command: list[str], log: pathlib.Path, path: pathlib.Path) -> None:
        self.log = log
        with open(log, "wb") as output:
            self.process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", "--", *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=os.environ | {"PATH": f"{path}:{os.environ['PATH']}"},
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.process.kill()
        self.process.wait(READY_LIMIT)

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        """Waits for the condition; fails at once when the process ends."""

        def holds() -> bool:
            assert self.process.poll() is None, f"{what}: the process ended:\n{self.log.read_text()[-3000:]}"
            return condition()

        eventually(what, holds)


class Cluster:
    """Three voters and a replica that use the certificates of make.sh, and a client that does."""

    def __init__(self, folder: pathlib.Path, programs: pathlib.Path) -> None:
        self.programs = programs
        self.pki = folder / "pki"
        self.clients = {name: free_address() for name in MEMBERS}
        self.peers = {name: free_address() for name in MEMBERS}
        # Connections between loopback addresses come from 127.0.0.1.
        hosts = [f"{name}={host(self.clients[name])},{host(self.peers[name])},127.0.0.1" for name in MEMBERS]
        made = make_certificates(self.pki, *hosts)
        assert made.returncode == 0, made.stderr
        initial = ",".join(f"{name}=https://{self.peers[name]}" for name in VOTERS)
        self.members = [
            Daemon(self._command(name, initial, folder), folder / f"{name}.log", programs) for name in MEMBERS
        ]

    def _command(self, name: str, initial: str, folder: pathlib.Path) -> list[str]:
        client, peer, pki = f"https://{self.clients[name]}", f"https://{self.peers[name]}", self.pki / name
        return [
            "quorate", "server", "--name", name, "--data-dir", str(folder / name),
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", initial,
            "--initial-cluster-state", "auto", "--initial-cluster-token", "secret",
            *([] if name in VOTERS else ["--quorate-replica", "--metrics=extensive"]),
            "--client-cert-auth", "--trusted-ca-file", f"{pki}/ca.crt",
            "--cert-file", f"{pki}/server.crt", "--key-file", f"{pki}/server.key",
            "--peer-client-cert-auth", "--peer-trusted-ca-file", f"{pki}/ca.crt",
            "--peer-cert-file", f"{pki}/peer.crt", "--peer-key-file", f"{pki}/peer.key",
        ]  # fmt: skip

    def ctl(self, *words: str, certificate: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command of `quorate ctl` against all members."""
        client = self.pki / "client"
        flags = ["--endpoints", ",".join(f"https://{address}" for address in self.clients.values())]
        flags += ["--cacert", f"{client}/ca.crt"]
        if certificate:
            flags += ["--cert", f"{client}/client.crt", "--key", f"{client}/client.key"]
        return run([str(self.programs / "quorate"), "ctl", *flags, *words])

    def is_healthy(self) -> bool:
        """Whether each member commits a proposal."""
        return self.ctl("endpoint", "health").returncode == 0


def host(address: str) -> str:
    """The host of host:port."""
    return address.rpartition(":")[0]


def run(command: list[str], **variables: str) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, with further environment variables."""
    return subprocess.run(command, capture_output=True, text=True, timeout=READY_LIMIT, env=os.environ | variables)


def make_certificates(folder: pathlib.Path, *members: str) -> subprocess.CompletedProcess[str]:
    """Runs make.sh."""
    return run([str(DEPLOY / "certificates/make.sh"), str(folder), *members])


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """A folder for the PATH that has the server by the name `quorate`."""
    folder = tmp_path_factory.mktemp("programs")
    (folder / "quorate").symlink_to(pathlib.Path(harness.program("QUORATE_BIN", "etcd")).resolve())
    return folder


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, programs: pathlib.Path) -> Iterator[Cluster]:
    """Healthy members with TLS."""
    made = Cluster(tmp_path_factory.mktemp("cluster"), programs)
    with made.members[0] as first, made.members[1], made.members[2], made.members[3]:
        first.wait_until("members with TLS", made.is_healthy)
        yield made


@pytest.fixture
def member() -> Iterator[harness.Server]:
    """One member without TLS."""
    server = harness.Server(harness.program("QUORATE_BIN", "etcd"))
    server.await_ready()
    yield server
    server.remove()


def metric_names(rules: str) -> set[str]:
    """The metrics that the rules ask for."""
    expressions = [rule["expr"] for group in yaml.safe_load(rules)["groups"] for rule in group["rules"]]
    return set(re.findall(r"\b(?:etcd|quorate)_\w+", " ".join(expressions)))


def test_alert_rules() -> None:
    """promtool accepts the configuration and the rules, and each alert has a test that passes."""
    folder = DEPLOY / "prometheus"
    promtool = prometheus_program("promtool")
    for verb, what, file in (
        ("check", "config", "scrape.yaml"),
        ("check", "rules", "rules.yaml"),
        ("test", "rules", "rules_test.yaml"),
    ):
        done = run([promtool, verb, what, str(folder / file)])
        assert done.returncode == 0, done.stdout + done.stderr
    groups = yaml.safe_load((folder / "rules.yaml").read_text())["groups"]
    tests = yaml.safe_load((folder / "rules_test.yaml").read_text())["tests"]
    fired = {
        found[1]
        for test in tests
        for check in test["promql_expr_test"]
        if check.get("exp_samples") and (found := re.search(r'alertname="(\w+)"', check["expr"]))
    }
    assert fired == {rule["alert"] for group in groups for rule in group["rules"]}


class Prometheus:
    """A Prometheus that scrapes a cluster with the repository's configuration."""

    def __init__(self, folder: pathlib.Path, cluster: Cluster) -> None:
        self.address = free_address()
        text = (DEPLOY / "prometheus/scrape.yaml").read_text()
        # The settings for TLS are there as comments.
        text = re.sub(r"^    # (scheme:|tls_config:|  \w+_file:)", r"    \1", text, flags=re.MULTILINE)
        settings = yaml.safe_load(text.replace("/etc/prometheus/quorate", str(cluster.pki / "client")))
        settings["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        settings["rule_files"] = [str(DEPLOY / "prometheus/rules.yaml")]
        settings["scrape_configs"][0]["static_configs"][0]["targets"] = list(cluster.clients.values())
        (folder / "scrape.yaml").write_text(yaml.safe_dump(settings))
        flags = [f"--config.file={folder}/scrape.yaml", f"--storage.tsdb.path={folder}/data"]
        flags += [f"--web.listen-address={self.address}"]
        self.daemon = Daemon([prometheus_program("prometheus"), *flags], folder / "prometheus.log", folder)

    def ask(self, path: str, **parameters: str) -> Any:
        """The data of an answer of the HTTP API."""
        return json.loads(fetch(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def has_data(self, expression: str) -> bool:
        """Whether the expression gives at least one number."""
        return any(
            not math.isnan(float(sample["value"][1])) for sample in self.ask("query", query=expression)["result"]
        )


def test_dashboard_and_rules_on_a_running_cluster(tmp_path: pathlib.Path, cluster: Cluster) -> None:
    """Each query of the dashboard returns data, each rule can be evaluated, and the rules' metrics exist."""
    dashboard = json.loads((DEPLOY / "grafana/quorate.json").read_text())
    variables = {"$__rate_interval": "15s", "$instance": ".*", "$job": "quorate"}
    prometheus = Prometheus(tmp_path, cluster)
    with prometheus.daemon as daemon:
        daemon.wait_until("prometheus", lambda: answers(f"http://{prometheus.address}/-/ready"))
        queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
        assert queries
        for query in queries:
            for name, value in variables.items():
                query = query.replace(name, value)
            assert "$" not in query, query

            def has_data(query: str = query) -> bool:
                # Latencies need requests within the last seconds.
                cluster.ctl("put", "key", "value")
                cluster.ctl("get", "key")
                return prometheus.has_data(query)

            daemon.wait_until(query, has_data)

        def rules() -> list[dict[str, Any]]:
            return [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]

        daemon.wait_until("all rules evaluated", lambda: all(rule["health"] != "unknown" for rule in rules()))
        assert [rule for rule in rules() if rule["health"] != "ok"] == []
        known = set(prometheus.ask("label/__name__/values"))
        assert metric_names((DEPLOY / "prometheus/rules.yaml").read_text()) - known <= RARE_METRICS


def test_certificates(cluster: Cluster) -> None:
    """A client with a certificate is served, one without is not, and only the owner may read keys."""
    assert cluster.ctl("put", "greeting", "hello").stdout == "OK\n"
    assert cluster.ctl("get", "greeting", "--print-value-only").stdout == "hello\n"
    assert cluster.ctl("--command-timeout=1s", "get", "greeting", certificate=False).returncode != 0
    keys = list(cluster.pki.rglob("*.key"))
    assert len(keys) == 2 + 2 * len(MEMBERS)
    assert {stat.S_IMODE(key.stat().st_mode) for key in keys} == {0o600}


def test_certificates_are_not_overwritten(tmp_path: pathlib.Path) -> None:
    """A second run adds members; one that would replace a file changes nothing."""

    def files() -> dict[pathlib.Path, bytes]:
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    assert make_certificates(tmp_path / "pki", "m0=10.0.0.1,m0.example.com").returncode == 0
    first = files()
    for members in ["m1=10.0.0.2", "m0=10.0.0.1"], ["m1=10.0.0.2", "m1=10.0.0.3"], ["m1"], ["client=10.0.0.2"], []:
        refused = make_certificates(tmp_path / "pki", *members)
        assert refused.returncode == 1 and refused.stderr.startswith("make.sh: "), members
        assert files() == first, members
    assert make_certificates(tmp_path / "pki", "m1=10.0.0.2").returncode == 0
    assert files().items() > first.items()


def test_clients_accept_the_certificates_of_init(
    tmp_path: pathlib.Path, programs: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A gRPC client is the user of its certificate, and a client of the JSON API is let in without a name."""
    # The generated code of etcd3 runs only on the pure Python form of protobuf.
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    etcd3 = importlib.import_module("etcd3")

    address, folder = host(free_address()), tmp_path / "prod"
    quorate = str(programs / "quorate")
    paths = [f"--config-dir={folder}/m1", f"--data-dir={tmp_path}/data"]
    assert run([quorate, "init", str(folder), f"m1={address}", *paths]).returncode == 0
    assert run([quorate, "cert", "user", str(folder), "json", "--password-login"]).returncode == 0

    def files(user: str) -> dict[str, str]:
        names = {"ca_cert": "ca.crt", "cert_cert": "client.crt", "cert_key": "client.key"}
        return {setting: str(folder / user / name) for setting, name in names.items()}

    def ctl(line: str) -> bool:
        return run(["bash", "-c", f". {folder}/env && {quorate} ctl {line}"]).returncode == 0

    with Daemon([quorate, "server", f"--config-file={folder}/m1/quorate.yaml"], tmp_path / "log", programs) as member:
        member.wait_until("a member", lambda: ctl("health"))
        assert ctl(f"auth apply {folder}/users.json")
        with etcd3.client(address, 2379, timeout=CALL_LIMIT, **files("root")) as client:
            client.put("key", "value")

        gateway = etcd3gw.client(address, 2379, protocol="https", api_path="/v3/", **files("json"))
        gateway.session.trust_env = False
        login = {"name": "root", "password": (folder / "root/password").read_text().strip()}
        token = gateway.post(gateway.get_url("/auth/authenticate"), json=login)["token"]
        gateway.session.headers["Authorization"] = token
        assert gateway.get("key") == [b"value"]


def backup_command(folder: pathlib.Path, keep: int) -> list[str]:
    """What the systemd unit runs, with another folder and number of backups."""
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(DEPLOY / "backup/quorate-backup.service")
    script, _folder, _keep = shlex.split(unit["Service"]["ExecStart"])
    return [str(DEPLOY / "backup" / pathlib.Path(script).name), str(folder), str(keep)]


def test_backup(tmp_path: pathlib.Path, programs: pathlib.Path, member: harness.Server) -> None:
    """The newest backups are kept, and all of them when no new one can be taken."""
    folder = tmp_path / "backups"

    def backup(endpoint: str, path: pathlib.Path = programs, limit: str = "20s") -> subprocess.CompletedProcess[str]:
        variables = {"ETCDCTL_ENDPOINTS": f"http://{endpoint}", "PATH": f"{path}:{os.environ['PATH']}"}
        return run(backup_command(folder, keep=2), ETCDCTL_COMMAND_TIMEOUT=limit, **variables)

    saved = []
    for _ in range(3):
        done = backup(member.endpoint)
        assert done.returncode == 0, done.stderr
        saved += re.findall(r"^saved (.*)$", done.stdout, flags=re.MULTILINE)
    kept = sorted(folder.iterdir())
    assert [str(path) for path in kept] == saved[1:]
    status = run([str(programs / "quorate"), "utl", "snapshot", "status", saved[-1]])
    assert status.returncode == 0, status.stderr

    # A program that loses the end of the file, as a full disk may.
    broken = tmp_path / "broken"
    broken.mkdir()
    (broken / "quorate").write_text(
        f'#!/bin/sh\n{programs}/quorate "$@" || exit; [ "$1" = utl ] || truncate -s -1000 "$4"\n'
    )
    (broken / "quorate").chmod(0o755)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent_address = "%s:%d" % silent.getsockname()
        for what, refused in {
            "a damaged backup": backup(member.endpoint, broken),
            "a member that accepts connections and says nothing": backup(silent_address, limit="1s"),
            "a member that does not run": backup(free_address(), limit="1s"),
        }.items():
            assert refused.returncode == 1, what
            assert re.search("^quorate-backup.sh: .*older backups", refused.stderr, flags=re.MULTILINE), what
            assert sorted(folder.iterdir()) == kept, what


def test_backup_keeps_what_the_cluster_has_lost(
    tmp_path: pathlib.Path, programs: pathlib.Path, member: harness.Server
) -> None:
    """Snapshots of a member that has started empty do not push out the last one with data."""
    quorate, folder = str(programs / "quorate"), tmp_path / "backups"
    variables = {"ETCDCTL_ENDPOINTS": f"http://{member.endpoint}", "PATH": f"{programs}:{os.environ['PATH']}"}
    empty, good = tmp_path / "empty.db", folder / "quorate-20200101T000000.000Z.db"
    folder.mkdir()
    for words in (["snapshot", "save", str(empty)], ["put", "k", "v"], ["snapshot", "save", str(good)]):
        assert run([quorate, "ctl", *words], **variables).returncode == 0

    # This program saves what the member had before its write.
    wiped = tmp_path / "wiped"
    wiped.mkdir()
    (wiped / "quorate").write_text(f'#!/bin/sh\n[ "$1" = utl ] && exec {quorate} "$@"; cp {empty} "$4"\n')
    (wiped / "quorate").chmod(0o755)
    for _ in range(3):
        refused = run(backup_command(folder, keep=2), PATH=f"{wiped}:{os.environ['PATH']}")
        assert refused.returncode == 1 and f"below that of {good}" in refused.stderr
    assert good.exists()


def test_backup_keeps_the_new_snapshot(tmp_path: pathlib.Path, programs: pathlib.Path, member: harness.Server) -> None:
    """Files with similar names are not backups, and a name from the future does not displace the new one."""
    foreign = {"quorate-snapshot-20200101.db", "quorate-2020.db", "quorate-20200101T000000.000Z.copy.db"}
    future = "quorate-29990101T000000.000Z.db"
    folder = tmp_path / "backups"
    folder.mkdir()
    for name in [*foreign, future, "quorate-29980101T000000.000Z.db"]:
        (folder / name).touch()

    variables = {"ETCDCTL_ENDPOINTS": f"http://{member.endpoint}", "PATH": f"{programs}:{os.environ['PATH']}"}
    done = run(backup_command(folder, keep=2), **variables)
    assert done.returncode == 0, done.stderr
    (saved,) = re.findall(r"^saved .*/(.*)$", done.stdout, flags=re.MULTILINE)
    assert {path.name for path in folder.iterdir()} == {*foreign, future, saved}


def test_statefulset(tmp_path: pathlib.Path, programs: pathlib.Path) -> None:
    """Three members start with the command line of the pods, and the probes find them ready. A pod without their Secret cannot join."""
    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes/statefulset.yaml").read_text()))
    (stateful_set,) = (document for document in documents if document["kind"] == "StatefulSet")
    services = {
        document["metadata"]["name"]: document["spec"] for document in documents if document["kind"] == "Service"
    }
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert spec["serviceName"] in services
    for service in services.values():
        assert service["selector"].items() <= spec["template"]["metadata"]["labels"].items()
        assert {port["targetPort"] for port in service["ports"]} <= ports.keys()

    pods = [f"{name}-{number}" for number in range(spec["replicas"])]
    addresses = {(pod, port): free_address() for pod in [*pods, "stranger"] for port in ports.values()}
    secret_names = [variable["name"] for variable in container["env"] if "secretKeyRef" in variable["valueFrom"]]

    def command(pod: str, secret: str) -> list[str]:
        """The container's command line as the pod has it, with loopback addresses and a folder of its own."""

        def address(found: re.Match[str]) -> str:
            return addresses[found[1] or pod, int(found[2])]

        words = ["env", *(f"{variable}={secret}" for variable in secret_names)]
        for word in [*container["command"], *container["args"]]:
            word = word.replace("$(POD_NAME)", pod).replace("$(POD_NAMESPACE)", "test")
            word = re.sub(rf"(?:0\.0\.0\.0|([\w-]+)\.{spec['serviceName']}\.test\.svc):(\d+)", address, word)
            words.append(word.replace(container["volumeMounts"][0]["mountPath"], str(tmp_path / pod)))
        assert "$(" not in " ".join(words), words
        return words

    def start(pod: str, secret: str) -> Daemon:
        return Daemon(command(pod, secret), tmp_path / f"{pod}.log", programs)

    first, second, third = (start(pod, "test/quorate") for pod in pods)
    with first, second, third:
        for daemon, pod in zip([first, second, third], pods, strict=True):
            for kind in "startupProbe", "livenessProbe", "readinessProbe":
                probe = container[kind]["httpGet"]
                url = f"http://{addresses[pod, ports[probe['port']]]}{probe['path']}"
                daemon.wait_until(f"{kind} of {pod}", functools.partial(answers, url))

    # The cluster began with the token of 0.7.0's file. It gets a secret one, with which a pod that has lost its volume rejoins.
    shutil.rmtree(tmp_path / pods[2])
    with start(pods[0], "secret"), start(pods[1], "secret"), start(pods[2], "secret") as wiped:
        wiped.wait_until("the rejoin", lambda: answers(f"http://{addresses[pods[2], ports['metrics']]}/readyz"))
        with start("stranger", "test/quorate") as stranger:
            stranger.wait_until("the refusal", lambda: "it refuses this member" in stranger.log.read_text())


def test_kubeadm_uses_the_files_of_the_client(cluster: Cluster) -> None:
    """kubeadm is given TLS endpoints, and files that make.sh makes for clients."""
    configuration = yaml.safe_load((DEPLOY / "kubernetes/kubeadm.yaml").read_text())
    external = configuration["etcd"]["external"]
    assert [urllib.parse.urlsplit(endpoint).scheme for endpoint in external["endpoints"]] == ["https"] * 3
    files = {pathlib.Path(external[key]).name for key in ("caFile", "certFile", "keyFile")}
    assert files == {path.name for path in (cluster.pki / "client").iterdir()}


def test_alerts_name_headings_that_exist() -> None:
    """Each heading that a description names is in its page."""
    groups = yaml.safe_load((DEPLOY / "prometheus/rules.yaml").read_text())["groups"]
    descriptions = " ".join(rule["annotations"]["description"] for group in groups for rule in group["rules"])
    named = re.findall(r'"([^"]+)" in (docs/[\w-]+\.md)', descriptions)
    assert named
    for heading, page in named:
        assert f"# {heading}\n" in (DEPLOY.parent / page).read_text(), heading


def manual() -> str:
    """The text of all pages for users."""
    pages = [DEPLOY.parent / "README.md", DEPLOY / "README.md", *(DEPLOY.parent / "docs").glob("*.md")]
    return "\n".join(page.read_text() for page in pages if page.name not in PAGES_WITH_OTHER_NAMES)


def test_the_manual_and_the_rules_have_the_same_alerts() -> None:
    """monitoring.md has one row for each rule, with its severity and its metrics, and no page names another alert."""
    groups = yaml.safe_load((DEPLOY / "prometheus/rules.yaml").read_text())["groups"]
    rules = {rule["alert"]: rule for group in groups for rule in group["rules"]}
    assert set(re.findall(r"\bQuorate[A-Z]\w+", manual())) <= rules.keys()

    table = (DEPLOY.parent / "docs/monitoring.md").read_text().partition("\n| alert |")[2].partition("\n\n")[0]
    rows = [line.split(" | ") for line in table.splitlines()[2:]]
    assert sorted(row[0].strip("|*` ") for row in rows) == sorted(rules)
    for name, condition, _ in rows:
        rule = rules[name.strip("|*` ")]
        assert ("**" in name) == (rule["labels"]["severity"] == "critical"), name
        assert all(metric in rule["expr"] for metric in re.findall(METRIC, condition)), name


def test_the_metrics_of_the_manual_exist(cluster: Cluster) -> None:
    """A voter or a replica shows each metric that a page or an alert names."""
    client = cluster.pki / "client"
    context = ssl.create_default_context(cafile=client / "ca.crt")
    context.load_cert_chain(client / "client.crt", client / "client.key")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    assert cluster.ctl("put", "key", "value").returncode == 0

    shown = set(RARE_METRICS)
    for address in cluster.clients.values():
        with opener.open(f"https://{address}/metrics", timeout=CALL_LIMIT) as reply:
            shown |= set(re.findall(r"^(?:# TYPE )?(\w+)", reply.read().decode(), flags=re.MULTILINE))
    named = set(re.findall(METRIC, manual() + (DEPLOY / "prometheus/rules.yaml").read_text()))
    assert named - shown == set()
