// A Redis client for commands whose reply is a single value.
import { once } from "node:events";
import { connect } from "node:net";

const { hostname, port } = new URL(process.env.REDIS_URL);
const socket = connect(port, hostname);

export async function redis(command) {
  socket.write(`${command}\r\n`);
  const [data] = await once(socket, "data");
  const [head, body] = data.toString().split("\r\n");
  if (head === "$-1") return null;
  return head.startsWith("$") ? body : head.slice(1);
}

export const close = () => socket.end();
