"""The bridge protocol without I/O: subjects, signed messages, requests, responses and stream positions."""
