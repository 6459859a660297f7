// One node of a small chat: a page, a login, rooms, a history in Redis, and live edits, reactions and typing indicators.
//
//   CHAT_PASSWORD=... node app.js HOST PORT REDIS_URL [--without-adapter | --local-edits]
//
// Without the Redis adapter the node still stores every message, but delivers it only to its own clients. `--local-edits` does that
// to edits alone.

import { createHmac, randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";

const [host, port, redisUrl, option] = process.argv.slice(2);
const password = process.env.CHAT_PASSWORD;
const HISTORY = 1000;
const tracing = process.env.OTEL_EXPORTER_OTLP_ENDPOINT && (await import("./tracing.js"));

async function connect() {
  const client = createClient({ url: redisUrl, disableOfflineQueue: true, socket: { reconnectStrategy: 200 } });
  return client.on("error", () => {}).connect();
}
process.on("unhandledRejection", () => {}); // the adapter does not catch a publish that fails

const tokenOf = (user) => `${user}.${createHmac("sha256", password).update(user).digest("hex")}`;
function userOf(token) {
  const user = String(token).replace(/\.[^.]*$/, "");
  return token === tokenOf(user) ? user : undefined;
}

const store = await connect();

async function answer(request) {
  const url = new URL(request.url, "http://chat");
  if (request.method === "POST" && url.pathname === "/api/login") {
    const login = await json(request);
    return login.password === password ? [200, { token: tokenOf(login.user) }] : [401, { error: "wrong password" }];
  }
  const room = url.pathname.match(/^\/api\/rooms\/([^/]+)\/messages$/)?.[1];
  if (!room) return [404, { error: "not found" }];
  if (!userOf(request.headers.authorization?.replace("Bearer ", ""))) return [401, { error: "log in first" }];
  const stored = await store.lRange(`room:${room}`, -Number(url.searchParams.get("limit") ?? 50), -1);
  return [200, { messages: stored.map((text) => JSON.parse(text)) }];
}

const http = createServer(async (request, response) => {
  if (request.url === "/") {
    const page = await readFile(new URL("index.html", import.meta.url));
    return response.writeHead(200, { "content-type": "text/html" }).end(page);
  }
  const [status, body] = await answer(request).catch((error) => [500, { error: error.message }]);
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
});

const io = new Server(http);
if (option !== "--without-adapter") io.adapter(createAdapter(await connect(), await connect()));

io.use((socket, next) => {
  socket.data.user = userOf(socket.handshake.auth.token);
  next(socket.data.user ? undefined : new Error("unauthorized"));
});

io.on("connection", (socket) => {
  if (tracing) socket.use(tracing.accept);
  socket.on("join", (room, done) => {
    socket.join(room);
    done?.({ ok: true });
  });
  socket.on("message", async ({ room, text }, done) => {
    const message = { id: randomUUID(), room, user: socket.data.user, text, ts: Date.now() };
    try {
      await store.multi().rPush(`room:${room}`, JSON.stringify(message)).lTrim(`room:${room}`, -HISTORY, -1).exec();
    } catch (error) {
      return done?.({ ok: false, error: error.message });
    }
    io.to(room).emit("message", message);
    done?.({ ok: true, id: message.id });
  });
  socket.on("edit", ({ room, id, text }, done) => {
    (option === "--local-edits" ? io.local : io).to(room).emit("edited", { id, text });
    done?.({ ok: true });
  });
  socket.on("react", ({ room, id, emoji }) => io.to(room).emit("reacted", { id, emoji, user: socket.data.user }));
  socket.on("typing", (room) => socket.to(room).emit("typing", { room, user: socket.data.user }));
});

http.listen(Number(port), host, () => console.log(`listening on ${host}:${port}`));
