"""The key and certificate of `--tls own`: creation, renewal, recovery and replacement."""

import asyncio
import time
from pathlib import Path

import pytest

from relay.entrance.certificates import CertificateBad, Certificates, pin_of_file
from relay.entrance.own_certificate import KEY_FILE, NEW_KEY_FILE, new_key, open_own_certificate
from relay.settings.flags import parse_arguments
from relay.settings.parser import WrongSetting
from relay.store.keys import TLS_KEY
from tests.support.services import emptied

NAMES = ("127.0.0.1:8443", "[::1]:8443", "relay.test")


async def test_renewal_keeps_the_pin(tmp_path: Path, store_of_worker: str) -> None:
    now_s = time.time()
    async with emptied(store_of_worker) as store:
        own = await open_own_certificate(tmp_path / "new", store, NAMES, lambda: now_s)
    first, pin = own.file.read_bytes(), pin_of_file(own.file)
    own.renew()
    assert own.file.read_bytes() == first
    now_s += 300 * 86_400
    own.renew()
    assert own.file.read_bytes() != first and pin_of_file(own.file) == pin
    assert {path.stat().st_mode & 0o777 for path in Certificates(own.file, own.key_file).files} == {0o600}


async def test_either_copy_of_the_key_is_enough(tmp_path: Path, store_of_worker: str) -> None:
    async with emptied(store_of_worker) as store:
        both = await asyncio.gather(*(open_own_certificate(tmp_path / one, store, NAMES, time.time) for one in "ab"))
        [pin] = {pin_of_file(own.file) for own in both}
        await store.delete(TLS_KEY)
        for folder in "ac":
            assert pin_of_file((await open_own_certificate(tmp_path / folder, store, NAMES, time.time)).file) == pin


async def test_another_key_is_used_only_on_request(tmp_path: Path, store_of_worker: str) -> None:
    async with emptied(store_of_worker) as store:
        pin = pin_of_file((await open_own_certificate(tmp_path / "a", store, NAMES, time.time)).file)
        await store.delete(TLS_KEY)
        await open_own_certificate(tmp_path / "b", store, NAMES, time.time)
        with pytest.raises(CertificateBad, match="is not the key in Redis"):
            await open_own_certificate(tmp_path / "a", store, NAMES, time.time)
        (tmp_path / "a" / KEY_FILE).rename(tmp_path / "b" / NEW_KEY_FILE)
        assert pin_of_file((await open_own_certificate(tmp_path / "b", store, NAMES, time.time)).file) == pin
        (tmp_path / "b" / KEY_FILE).write_text("damaged")
        with pytest.raises(CertificateBad, match="not an unencrypted EC key"):
            await open_own_certificate(tmp_path / "b", store, NAMES, time.time)


async def test_other_hosts_follow_a_replaced_key(tmp_path: Path, store_of_worker: str) -> None:
    async with emptied(store_of_worker) as store:

        async def start(host: str) -> str:
            return pin_of_file((await open_own_certificate(tmp_path / host, store, NAMES, time.time)).file)

        assert (first := await start("a")) == await start("b")
        for key in (new_key(), await store.get(TLS_KEY)):
            (tmp_path / "a" / NEW_KEY_FILE).write_bytes(key)
            assert await start("a") == await start("b")
        await store.delete(TLS_KEY)
        assert await start("b") == first


def test_flags() -> None:
    own = ["--domain", "127.0.0.1:8443", "--tls", "own"]
    assert parse_arguments(own).listen_port == 8443
    assert parse_arguments([*own, "--listen", "127.0.0.1:8080"]).listen_port == 8080
    assert parse_arguments(own[:2]).listen_port == 8080
    with pytest.raises(WrongSetting, match="not both"):
        parse_arguments([*own, "--tls-cert", "a.pem"], raises=True)
