"""No HTTP or WebSocket library is refused as a browser, at a name that a stranger could own.

Each client resolves that name to HOST, makes a POST, a GET and a call over a WebSocket, and prints the three answers.
"""

import os
import pathlib
import shutil
import socket
import subprocess
import sys

import pytest
from harness import CASE_LIMIT, Server, _address, eventually, program

TESTS = pathlib.Path(__file__).parents[1]
SOURCES = TESTS / "python" / "web_clients"
NAME = "etcd.shop"

# These are the lines that nginx's manual gives for WebSockets. The member sees the upstream's name as its host.
NGINX = """daemon off; master_process off; pid {folder}/pid; error_log stderr; events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}; proxy_temp_path {folder};
    fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
    upstream members.example {{ server {member}; }}
    server {{
        listen {front};
        location / {{
            proxy_pass http://members.example;
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
        }}
    }}
}}
"""


def is_open(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.fixture(scope="module")
def endpoints():
    member, front = Server(program("QUORATE_BIN", "etcd")).await_ready(), _address()
    config = member.folder / "nginx.conf"
    config.write_text(NGINX.format(folder=member.folder, member=member.endpoint, front=front))
    nginx = shutil.which("nginx", path=os.environ["PATH"] + ":/usr/sbin")
    with subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "--", nginx, "-c", config]) as process:
        try:
            eventually("nginx", lambda: is_open(*front.split(":")))
            yield {"direct": member.endpoint, "nginx": front}
        finally:
            process.kill()
            member.remove()


@pytest.mark.parametrize("way", ["direct", "nginx"])
@pytest.mark.parametrize("client", ["node", "java", "requests", "urllib", "gorilla", "x/net"])
def test_a_library_is_served(endpoints, way, client, tmp_path):
    host, port = endpoints[way].split(":")
    (tmp_path / "hosts").write_text(f"{host} {NAME}\n")
    python, go = [sys.executable, SOURCES / "client.py", client], ["go", "run", "-C", TESTS / "go", "./web_client", client]
    command = {
        "node": ["node", SOURCES / "client.js"],
        "java": ["java", f"-Djdk.net.hosts.file={tmp_path}/hosts", SOURCES / "Client.java"],
        "requests": python,
        "urllib": python,
        "gorilla": go,
        "x/net": go,
    }[client]

    environment = {**os.environ, "HOST": host, "AUTHORITY": f"{NAME}:{port}", "no_proxy": NAME}
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=CASE_LIMIT, check=False)
    answers = [line for line in ended.stdout.splitlines() if line]
    assert len(answers) == 3, ended
    assert '"revision"' in answers[0] and '"action":"get"' in answers[1] and '"revision"' in answers[2], answers
