"""Calls a member with requests and websocket-client, which makes up an origin, or with urllib and websockets."""

import os
import socket
import sys
import urllib.request

import requests
import websocket
import websockets.sync.client

AUTHORITY, PUT = os.environ["AUTHORITY"], '{"key":"aw=="}'
resolve = socket.getaddrinfo
socket.getaddrinfo = lambda _, *rest, **named: resolve(os.environ["HOST"], *rest, **named)

if sys.argv[1] == "requests":
    print(requests.post(f"http://{AUTHORITY}/v3/kv/put", data=PUT).text)
    print(requests.get(f"http://{AUTHORITY}/v2/keys/").text)
    connection = websocket.create_connection(f"ws://{AUTHORITY}/v3/kv/put")
    connection.send(PUT)
    print(connection.recv())
else:
    print(urllib.request.urlopen(f"http://{AUTHORITY}/v3/kv/put", PUT.encode()).read().decode())
    print(urllib.request.urlopen(f"http://{AUTHORITY}/v2/keys/").read().decode())
    with websockets.sync.client.connect(f"ws://{AUTHORITY}/v3/kv/put") as connection:
        connection.send(PUT)
        print(connection.recv())
