"""WebSocket connections of clients and other relays, and the rmb.1 and rmb.2 protocols that run on them."""
