// Socket.IO chats with the faults that only a browser meets, and their healthy twins. Each has a port.
//
//   node web_faults.js HOST PORT
//
// PORT has a page whose function `chat` uses one of them, and /ports lists them.

import { once } from "node:events";
import { createServer } from "node:http";
import { connect, createServer as createProxy } from "node:net";
import { deflate } from "node:zlib";

import { Server } from "socket.io";

const [host, port] = process.argv.slice(2);
const IDLE_MS = 4000;
const ALLOWED = {
  Origin: `http://${host}:${port}`,
  Credentials: "true",
  Methods: "PUT",
  Headers: "Content-Type, Authorization",
};

function node({ options, packsWrongly }, nodes) {
  const http = createServer();
  const io = new Server(http, options).on("connection", (socket) => {
    socket.emit("avatar", Buffer.from([0xff, 0xd8]));
    socket.on("join", (room, done) => done(socket.join(room)));
    socket.on("say", (room, text, done) => done(nodes.forEach((one) => one.io.to(room).emit("said", text))));
    socket.conn.on("upgrade", (transport) => {
      const packer = transport.socket._extensions["permessage-deflate"];
      if (packer && packsWrongly) packer.compress = (data, _, done) => deflate(data, done);
    });
  });
  return { http, io };
}

async function chat({ allows = {}, preflight = 204, balancer, blocksWebsockets, timesOut, ...traits }) {
  const nodes = [];
  nodes.push(node(traits, nodes), node(traits, nodes));
  let turn = 0;
  const choose = (request, response) => {
    if (balancer !== "cookie") return nodes[balancer ? turn++ % 2 : 0].http;
    const number = /node=(\d)/.exec(request.headers.cookie)?.[1] ?? turn++ % 2;
    response?.setHeader("Set-Cookie", `node=${number}`);
    return nodes[number].http;
  };
  const front = createServer((request, response) => {
    for (const [name, value] of Object.entries({ ...ALLOWED, ...allows })) {
      if (value) response.setHeader(`Access-Control-Allow-${name}`, value);
    }
    if (request.method === "OPTIONS") response.writeHead(preflight).end();
    else if (request.url === "/login") response.end('{"token":"t"}');
    else choose(request, response).emit("request", request, response);
  });
  if (!blocksWebsockets) front.on("upgrade", (...upgrade) => choose(upgrade[0]).emit("upgrade", ...upgrade));
  const frontPort = await listen(front);
  return timesOut ? listen(createProxy((near) => relay(near, connect(frontPort, host)))) : frontPort;
}

function relay(near, far) {
  const end = () => [near, far].forEach((socket) => socket.destroy());
  near.setTimeout(IDLE_MS, end).on("error", end).pipe(far.on("error", end)).pipe(near);
}

async function listen(server) {
  await once(server.listen(0, host), "listening");
  return server.address().port;
}

const ports = {
  plain: await chat({}),
  sticky: await chat({ balancer: "cookie" }),
  "not-sticky": await chat({ balancer: "in turn" }),
  "only-polling": await chat({ options: { transports: ["polling"] }, blocksWebsockets: true }),
  "only-websockets": await chat({ options: { transports: ["websocket"] } }),
  "no-upgrade": await chat({ blocksWebsockets: true }),
  "no-origin": await chat({ allows: { Origin: "" } }),
  "other-origin": await chat({ allows: { Origin: `${ALLOWED.Origin}/` } }),
  "origin-twice": await chat({ allows: { Origin: [ALLOWED.Origin, ALLOWED.Origin] } }),
  wildcards: await chat({ allows: { Origin: "*", Methods: "*", Headers: "*" } }),
  "no-credentials": await chat({ allows: { Credentials: "" } }),
  "no-method": await chat({ allows: { Methods: "GET, POST" } }),
  "no-header": await chat({ allows: { Headers: "Content-Type" } }),
  "no-preflight": await chat({ preflight: 401 }),
  packed: await chat({ options: { perMessageDeflate: true } }),
  "packed-wrongly": await chat({ options: { perMessageDeflate: true }, packsWrongly: true }),
  "times-out": await chat({ timesOut: true }),
  "pings-in-time": await chat({ timesOut: true, options: { pingInterval: IDLE_MS / 4 } }),
};

// Runs in the page. Returns whether a user can log in, stay quiet for a time, and then get its message.
async function use(url, { transports, credentials, quietMs }) {
  const login = { method: "PUT", headers: { "Content-Type": "application/json", Authorization: "a" } };
  const mode = credentials ? "include" : "same-origin";
  if (!(await fetch(`${url}/login`, { ...login, credentials: mode }).catch(() => false))) return false;
  const socket = io(url, { transports, withCredentials: credentials, reconnection: false, forceNew: true });
  const { engine } = socket.io;
  const settled = new Promise((done) => {
    engine.on("upgrade", done).on("upgradeError", done);
    engine.on("handshake", ({ upgrades }) => (upgrades.length && transports.length > 1) || done());
  });
  return new Promise((end) => {
    socket.on("connect_error", () => end(false)).on("disconnect", () => end(false));
    socket.on("said", () => end(true));
    const say = () => socket.emit("say", "lobby", "long ".repeat(900), () => {});
    socket.emit("join", "lobby", () => settled.then(() => setTimeout(say, quietMs)));
  }).finally(() => socket.close());
}

const page = `<!doctype html><script src="/socket.io/socket.io.js"></script><script>chat = ${use}</script>`;
const site = createServer(({ url }, response) => response.end(url === "/ports" ? JSON.stringify(ports) : page));
new Server(site); // serves the client's script
site.listen(Number(port), host);
