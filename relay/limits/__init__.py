"""Rate limits and connection limits for the relay's clients.

| Limit | File |
|---|---|
| messages and bytes per second of a twin | `twin_rates`, with token buckets |
| frames and bytes per minute of a twin, as in other relay implementations (optional) | `windows` |
| registry requests, posts from other relays and key lookups, per address | `address_rates`, with token buckets |
| connections per address, sessions per twin, links per relay | `occupancy` |
| the client's address behind a proxy | `client_address` |
| the sender whose quota a stored envelope uses | `senders` |
| flags and defaults | `settings` |

`twin_state` keeps the counters of disconnected twins, so that reconnecting does not reset them.
"""
