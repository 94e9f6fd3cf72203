"""Direct links: request/response between gateways over QUIC, without a relay."""
