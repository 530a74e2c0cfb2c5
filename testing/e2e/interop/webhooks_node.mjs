// Verifies each request with the standardwebhooks package, and prints its type.
//
// Usage: WEBHOOK_SECRET=whsec_... node webhooks_node.mjs HOST PORT
import http from "node:http";
import { buffer } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";

const webhook = new Webhook(process.env.WEBHOOK_SECRET);
const server = http.createServer(async (request, response) => {
  try {
    const { type, data } = webhook.verify(await buffer(request), request.headers);
    console.log(type, data.instance ?? data.id);
    response.end(JSON.stringify({ receipt: "r-1" }));
  } catch {
    response.writeHead(401).end();
  }
});
server.listen(Number(process.argv[3]), process.argv[2]);
