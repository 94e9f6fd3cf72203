"""Authentication and admission of clients: tokens, allow lists and tickets.

Each access check of the relay is implemented in one place:

| Check | Module |
|---|---|
| connection limit per address | `entrance/listener.py` |
| the same limit per request, behind a trusted proxy | `entrance/request_middleware.py` |
| authentication of the twin | `signin/token.py` |
| admission of the twin | `signin/membership.py`, using the rule in `signin/admission.py` |
| the same in a named network | `Members.admit`, by the directory |
| suspended and deleted twins | `AdmissionRule.is_shut_out`, kept up to date by `registry/enforcement.py` |
| permission to register, write or read in the registry | `registry/access.py` |
| session limit per twin | `delivery/sessions.py` |
| rate limits per twin | `limits/twin_rates.py`, `limits/windows.py` |
| source address of a client's envelope | `routing/routing.py` |
| authentication and rate limit of another relay | `federation/inbound/gate.py` |
| acceptance of an envelope from another relay | `connections/relays/post.py`, for posts and links |

`http/server.py` runs the checks in this order, and makes no decisions itself.
"""
