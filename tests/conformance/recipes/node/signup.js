// The application of the recipe. A second sign-up fails, unless a restore has removed the first.
import { once } from "node:events";
import { connect } from "node:net";

function open(url) {
  const { hostname, port } = new URL(url);
  return connect(port, hostname);
}

async function send(socket, line) {
  socket.write(`${line}\r\n`);
  const [data] = await once(socket, "data");
  return data.toString().trim();
}

const redis = open(process.env.REDIS_URL).unref();

async function sendCode(address) {
  const smtp = open(process.env.SMTP_URL);
  await once(smtp, "data");
  for (const line of ["HELO shop", "MAIL FROM:<shop@example.test>", `RCPT TO:<${address}>`, "DATA"]) {
    await send(smtp, line);
  }
  const reply = await send(smtp, `To: ${address}\r\n\r\nYour code is 1234.\r\n.`);
  smtp.end();
  return reply.startsWith("250");
}

export async function signUp(address) {
  if ((await send(redis, `SADD users ${address}`)) !== ":1") throw new Error(`${address} has signed up before`);
  await send(redis, `SET code:${address} 1234 EX 900`);
  while (!(await sendCode(address)));
}

export async function hasCode(address) {
  return (await send(redis, `EXISTS code:${address}`)) === ":1";
}
