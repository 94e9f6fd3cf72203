// `connect(url)` returns an ioredis client, for the plain Redis API.
export { connect } from "rmb-peer";
