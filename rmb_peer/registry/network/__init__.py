"""The registry `network:KEY`: a site's side of a named network, served by any of the network's relays."""
