"""The setting `direct-address` of gateways and bridges."""

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import DirectLinks


@pytest.mark.parametrize("public", ["203.0.113.7:4711", "[2001:db8::1]:4711"])
@pytest.mark.parametrize(("more", "listen"), [({}, ":4711"), ({"direct-listen": ":9"}, ":9")])
def test_its_port_is_the_default_for_listening(public, more, listen):
    settings = toml_settings.read({"bridge": {"direct-address": public, **more}})
    assert settings.direct == DirectLinks(listen, public=public)


@pytest.mark.parametrize("text", ["203.0.113.7", "203.0.113.7:0", ":1", "0.0.0.0:1", "127.0.0.1:1", "example.org:1"])
def test_an_address_that_nobody_would_dial_is_rejected(text):
    with pytest.raises(BadSetting, match="direct-address: expected an IP:PORT"):
        toml_settings.read({"bridge": {"direct-address": text}})
