"""The twin registry that a relay hosts: storage, REST API and access control."""
