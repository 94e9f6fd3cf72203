export { Client } from "./client.js";
export type { CallOptions, Outcome, Receipt, SendOptions, Site } from "./client.js";
export { RetryLater, RmbError, ServiceError } from "./errors.js";
export type { Handler, Request } from "./handling.js";
export { Payload } from "./payload.js";
export { connect } from "./redis.js";
export { serve } from "./worker.js";
export type { ServeOptions } from "./worker.js";
