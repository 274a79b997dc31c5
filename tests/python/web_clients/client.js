// Calls a member with Node's own fetch and WebSocket.
"use strict";

const dns = require("node:dns");

const { AUTHORITY, HOST } = process.env;
const PUT = '{"key":"aw=="}';
const { lookup } = dns;
dns.lookup = (_, ...rest) => lookup(HOST, ...rest);

async function main() {
  console.log(await (await fetch(`http://${AUTHORITY}/v3/kv/put`, { method: "POST", body: PUT })).text());
  console.log(await (await fetch(`http://${AUTHORITY}/v2/keys/`)).text());
  const socket = new WebSocket(`ws://${AUTHORITY}/v3/kv/put`);
  socket.onopen = () => socket.send(PUT);
  socket.onmessage = ({ data }) => {
    console.log(data);
    socket.close();
  };
}

main();
