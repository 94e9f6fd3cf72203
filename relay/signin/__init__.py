"""Who may sign in as a client: tokens, admission lists and tickets.

Each question about who may send is decided in one place:

| Question | Decided in |
|---|---|
| may this address open one more connection | `entrance/listener.py` |
| the same behind a trusted proxy, for one more request | `entrance/request_middleware.py` |
| is this client the twin that it says | `signin/token.py` |
| does the operator admit this twin | `signin/membership.py`, by the rule of `signin/admission.py` |
| may it claim, write or read at the registry | `registry/access.py` |
| may this twin have one more session | `delivery/sessions.py` |
| may this twin send as much | `limits/twin_rates.py`, `limits/windows.py` |
| does an envelope of a client have its own source | `routing/routing.py` |
| is this the relay that it says, and may it send as much | `federation/inbound/gate.py` |
| may an envelope of another relay come in | `federation/inbound/post.py`, for posts and links |

`http/server.py` asks them in this order, and decides nothing itself.
"""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)
