// Uses each kind of socket once. Its argument is JSON: the gateway's endpoints, and the options of the sockets.
import { Dealer, Publisher, Push, Request, Subscriber } from "zeromq";

const [endpoints, options] = JSON.parse(process.argv[2]);

function connected(Kind, option) {
  const socket = new Kind({ ...options, linger: 0 });
  socket.connect(endpoints[option]);
  return socket;
}

for (const Kind of [Request, Dealer]) {
  const socket = connected(Kind, "requests");
  await socket.send(["a.echo", '["é"]']);
  const [status, payload] = await socket.receive();
  console.log(`${status} ${JSON.parse(payload) === "é"}`);
}
for (const [Kind, option] of [[Push, "in"], [Publisher, "in-pub"]]) {
  const sender = connected(Kind, option);
  const subscriber = connected(Subscriber, "out");
  subscriber.subscribe(`a.${option}`);
  const timer = setInterval(() => sender.send([`a.${option}`, "[1]"]), 50);
  console.log((await subscriber.receive()).join(" "));
  clearInterval(timer);
}
