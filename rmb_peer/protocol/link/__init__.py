"""The rmb.2 link protocol between rmb-peer and rmb-relay: framing, flow control, acknowledgements. See DESIGN.md."""
