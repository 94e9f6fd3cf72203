"""What a gateway remembers about messages: pending and answered requests, deduplication marks and the journal."""
