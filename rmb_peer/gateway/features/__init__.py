"""What builds on both paths: durable messages, cancellation, connections, and sites that leave."""
