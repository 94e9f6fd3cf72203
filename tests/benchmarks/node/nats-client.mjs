// NATS request/reply, with the interface of the example client.
import { connect } from "@nats-io/transport-node";

export class Client {
  constructor(url) {
    this.connection = connect({ servers: url });
  }

  async call(_site, subject, json, exp) {
    const response = await (await this.connection).request(subject, JSON.stringify(json), { timeout: 1000 * exp });
    return response.json();
  }
}
