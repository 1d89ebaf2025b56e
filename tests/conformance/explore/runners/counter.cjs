const { connect } = require("node:net");

function call(command) {
  const { hostname, port } = new URL(process.env.REDIS_URL);
  return new Promise((resolve, reject) => {
    const socket = connect(port, hostname, () => socket.write(`${command}\r\n`));
    socket.on("data", (data) => {
      resolve(Number(data.toString().slice(1)));
      socket.destroy();
    });
    socket.on("error", reject);
    socket.on("close", () => reject(new Error("the connection was closed")));
  });
}

const count = (key) => call(`INCR ${key}`);
const countWithRetry = (key) => count(key).catch(() => count(key));

module.exports = { call, count, countWithRetry };
