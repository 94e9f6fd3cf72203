"""The wire format, peer ids and quotas of direct links. No I/O."""
