"""The right password alone does not reach Redis."""

from urllib.parse import urlsplit

import pytest

from rmb_peer.apps import entrance, session
from rmb_peer.apps.logins import CHANGED, LOGINS
from tests.apps.test_entrance import sent
from tests.apps.test_entrance import site as site
from tests.support.waiting import until


@pytest.fixture
async def url(site):
    return await site.add("shop")


async def reply_to_login(url, user=""):
    async with sent(url, f"AUTH {user} {urlsplit(url).password}", logs_in=False) as replies:
        return await replies.readline()


async def test_a_password_is_valid_only_for_its_user(url):
    assert (await reply_to_login(url, "default")).startswith(b"-WRONGPASS")


async def test_a_login_that_redis_rejects_does_not_continue_as_the_default_user(url, monkeypatch):
    monkeypatch.setattr(session, "acl_rules", lambda digest: ["unknown-rule"])
    assert (await reply_to_login(url)).startswith(b"-ERR Redis did not accept the login")


async def test_connections_are_limited(url, monkeypatch):
    monkeypatch.setattr(entrance, "CONNECTIONS_MAX", 0)
    assert await reply_to_login(url) == b"-ERR max number of clients reached\r\n"


async def test_a_connection_ends_with_its_login_even_if_redis_keeps_the_user(site, url):
    async with sent(url) as replies:
        await site.admin.hdel(LOGINS, "shop")
        await site.admin.publish(CHANGED, "")
        await until(replies.at_eof)
