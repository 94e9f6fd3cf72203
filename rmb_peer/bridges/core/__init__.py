"""The bridge protocol without I/O: subjects, signed records, requests, responses and positions."""
