// node clients.cjs PRODUCT URL PASSWORD ROOM
// Sends, edits, reads and deletes a message with the maker's client, and prints what the client got.
const { EventEmitter, once } = require("node:events");

globalThis.WebSocket = require("ws");
globalThis.window = Object.assign(new EventTarget(), { WebSocket });

const [product, url, password, room] = process.argv.slice(2);
const events = new EventEmitter();

async function arrives(name, cause) {
  const [[event]] = await Promise.all([once(events, name), cause()]);
  return event;
}

async function mattermost() {
  const { Client4, WebSocketClient } = require("@mattermost/client");
  const rest = new Client4();
  rest.setUrl(url);
  await rest.login("ada", password);
  const socket = new WebSocketClient();
  socket.addMessageListener(({ event, data }) => events.emit(event, JSON.parse(data?.post ?? "{}")));
  await arrives("hello", () => socket.initialize(rest.getWebSocketUrl().replace("http", "ws"), rest.getToken()));
  await new Promise((resolve) => socket.ping(resolve));
  const sent = await arrives("posted", () => rest.createPost({ channel_id: room, message: "one" }));
  const edited = await arrives("post_edited", () => rest.patchPost({ id: sent.id, message: "two" }));
  const { order, posts } = await rest.getPosts(room, 0, 50, false);
  const deleted = await arrives("post_deleted", () => rest.deletePost(sent.id));
  await rest.logout();
  return [sent.message, edited.message, posts[order[0]].message, deleted.id === sent.id];
}

async function rocketchat() {
  const sdk = await require("@rocket.chat/ddp-client").DDPSDK.createAndConnect(url);
  const { rest } = sdk;
  const { data } = await rest.post("/v1/login", { user: "ada", password });
  await sdk.account.loginWithToken(data.authToken);
  await sdk.stream("room-messages", room, (message) => events.emit("message", message)).ready();
  await sdk.stream("notify-room", `${room}/deleteMessage`, (message) => events.emit("deleted", message)).ready();
  const sent = await arrives("message", () => rest.post("/v1/chat.sendMessage", { message: { rid: room, msg: "one" } }));
  const target = { roomId: room, msgId: sent._id };
  const edited = await arrives("message", () => rest.post("/v1/chat.update", { ...target, text: "two" }));
  const { messages } = await rest.get("/v1/groups.history", { roomId: room, count: 50, offset: 0 });
  const deleted = await arrives("deleted", () => rest.post("/v1/chat.delete", target));
  return [sent.msg, edited.msg, messages[0].msg, deleted._id === sent._id];
}

({ mattermost, rocketchat })[product]().then((got) => process.stdout.write(`\n${JSON.stringify(got)}`, () => process.exit()));
