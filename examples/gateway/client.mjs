import { Request, Subscriber } from "zeromq";

const services = new Request();
services.connect("tcp://127.0.0.1:5557");
await services.send(["price", JSON.stringify(["bolt", 3])]);
console.log((await services.receive()).join(" "));
const readings = new Subscriber();
readings.connect("tcp://127.0.0.1:5556");
readings.subscribe("sensor.");
console.log((await readings.receive()).join(" "));
