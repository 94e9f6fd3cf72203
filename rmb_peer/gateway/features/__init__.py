"""What builds on both paths: durable messages, connections, and sites that leave."""
