"""The twin registry: maps a twin id to its keys and relays. One interface (`base`), one module per backend.

`open_registry` selects the backend by URL. See DESIGN.md.
"""
