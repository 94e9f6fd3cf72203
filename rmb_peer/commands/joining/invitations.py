"""Validation of an invitation before `rmb-peer join` uses it or writes it to a file. No I/O."""

from typing import TYPE_CHECKING

from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.setting_values import plain, several

if TYPE_CHECKING:
    from rmb_peer.protocol.invitation import Invitation


def check_invitation(invitation: "Invitation") -> None:
    """Validate the URLs and the ticket in an invitation.

    They must be safe to write into the gateway's files, and a registry must be an HTTP(S) URL or tfchain nodes.

    Raises:
        BadRequest: a value is unusable. The message never includes the ticket.
    """
    from rmb_peer.registry.tfchain.urls import check_node_urls
    from rmb_peer.registry.urls import parse_registry_url
    from rmb_peer.transport.tickets import check_ticket

    if invitation.partner_ticket is not None:
        raise BadRequest(
            "this invitation is for a partner network, whose operator accepts it with `rmb-relay partner join`. For a "
            "site, ask for the output of `rmb-relay invite --for NAME`"
        )
    if invitation.relay_ticket is not None:
        raise BadRequest(
            "this invitation is for a relay, which accepts it with `rmb-relay --join`. For a site, ask for the output "
            "of `rmb-relay invite --for NAME`"
        )
    try:
        for url in (invitation.relay, *invitation.registry):
            if not url.isprintable() or " " in url or several(url) != (url,):
                raise BadRequest("a URL contains control characters, spaces or list separators")
        if all(url.startswith(("ws://", "wss://")) for url in invitation.registry):
            if invitation.registry:
                check_node_urls(invitation.registry)
        elif len(invitation.registry) == 1 and invitation.registry[0].lower().startswith(("http://", "https://")):
            parse_registry_url(invitation.registry[0])
        else:
            raise BadRequest("its registry must be one http(s):// URL, or ws(s):// URLs of tfchain nodes")
        ticket = invitation.ticket
        if ticket is not None and (plain(check_ticket(ticket)) != ticket or " " in ticket or "#" in ticket):
            raise BadRequest("its ticket contains spaces, quotes or #")
    except BadRequest as error:
        raise BadRequest(f"the invitation cannot be used ({error}): ask for another one") from None
