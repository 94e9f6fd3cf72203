apiVersion: v2
name: rmb
description: A relay for RMB messages, a gateway beside your services, and a bridge to NATS.
type: application
version: 0.12.0
appVersion: "0.12.0"
