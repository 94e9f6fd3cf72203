"""`bridge sync`, `check` and `confirm` as an operator runs them, with a real relay and S3 server."""

import asyncio
import json
import sys
import tomllib
from dataclasses import replace

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.commands import bridge
from rmb_peer.commands.bridge.site_warnings import bridge_warnings
from rmb_peer.inspection.health import BRIDGE_NOT_RUNNING
from tests.bridges.test_app import relay
from tests.bridges.test_buckets import settings, settings_text
from tests.support.bridge_programs import running
from tests.support.objects import becomes
from tests.support.offers import offered
from tests.support.s3 import contents, s3_server, s3_store
from tests.support.waiting import until

__all__ = ["relay"]

SECRET = "0x" + "02" * 32


@pytest.mark.release
async def test_an_operator_checks_repairs_and_confirms(tmp_path, relay, capsys):
    config = tmp_path / "gateway.toml"

    async def command(*words):
        arguments = [*words, "--config", str(config), "--json", "-m", SECRET]
        if "sync" not in words and not ("--repair" in words and not (tmp_path / "2/bridge.sock").exists()):
            capsys.readouterr()
            return await asyncio.to_thread(bridge.main, arguments), json.loads(capsys.readouterr().out)
        process = await asyncio.create_subprocess_exec(  # it runs a bridge, which needs the main thread
            sys.executable, "-m", "rmb_peer", "bridge", *arguments, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await process.communicate()
        return process.returncode, json.loads(output)

    async with s3_server(tmp_path / "s3") as server, s3_store(server, "out", "into") as store:
        source = {key: key.encode() for key in "abcde"}
        for key, content in source.items():
            await store.put("out", key, content)
        offers = settings(relay, server, tmp_path / "1", '[[bridge.publish.buckets]]\nbucket = "out"\nreaders = "*"')
        offers = replace(offers, register=True, buckets=replace(offers.buckets, poll_s=3600))
        async with running(offers, 1) as author:
            await until(lambda: author.twin is not None)
            entry = f'twin = {author.twin.id}\nbucket = "out"\nlocal-bucket = "into"\nmax-delete = 1'
            entry += '\nstorage-class = "STANDARD_IA"\ntrash-days = 0'
            text = settings_text(relay, server, tmp_path / "2", f"[[bridge.subscribe.buckets]]\n{entry}")
            config.write_text(f'key-type = "ed25519"\n{text}')
            wants = replace(toml_settings.read(tomllib.loads(text)), register=True)
            async with running(wants, 2) as reader:
                await until(lambda: any(one["is_complete"] for one in reader.status()["buckets"]["subscribed"]))
                stored = await store._call(lambda s3: s3.head_object(Bucket="into", Key="a"), "into")
                assert stored["StorageClass"] == "STANDARD_IA"
                await store.put("into", "a", b"x")
                code, (result,) = await command("check")
                assert (code, result["objects"], result["differences"]) == (3, 4, [{"key": "a", "state": "replaced"}])

                def error():
                    return reader.status()["buckets"]["subscribed"][0]["last_error"]

                await until(lambda: "replaced" in error())
                code, (result,) = await command(*offered(error(), "rmb-peer bridge check --repair")[2:])
                assert (code, result["objects"], result["repaired"]) == (0, 5, 1)
                await becomes(store, "into", source)

            assert await asyncio.to_thread(bridge_warnings, config) == [BRIDGE_NOT_RUNNING]
            await store.delete("into", "a")
            await store.put("out", "b", b"new")  # only a requested listing finds these changes
            for key in "cd":
                await store.delete("out", key)
            before = await contents(store, "into")
            code, plan = await command("sync", "--dry-run")
            actions = {one["key"]: one["action"] for one in plan["actions"]}
            assert (code, actions) == (3, {"a": "fetch", "b": "replace", "c": "delete", "d": "delete"})
            assert await contents(store, "into") == before
            assert (await command("confirm"))[1]["confirmed"] == 0

            code, (result,) = await command("sync")
            assert (code, result["held_deletions"]) == (3, 2)
            assert not await asyncio.to_thread(bridge_warnings, config)
            publishing = tmp_path / "publishing.toml"
            publishing.write_text(f'{config.read_text()}\n[[bridge.publish.buckets]]\nbucket = "out"\nreaders = "*"')
            assert await asyncio.to_thread(bridge_warnings, publishing) == [BRIDGE_NOT_RUNNING]
            assert await contents(store, "into") == source | {"b": b"new"}
            assert (await command("confirm", "--bucket", "into"))[1]["confirmed"] == 2

            await store.delete("into", "e")
            assert (await command("check"))[1][0]["missing"] == 1
            code, (result,) = await command("check", "--repair")
            assert (code, result["repaired"]) == (0, 1)
            assert await contents(store, "into") == await contents(store, "out")

            config.write_text(config.read_text().replace("trash-days = 0", "trash-days = 7"))
            assert await asyncio.to_thread(bridge.main, ["check", "--setup", "--config", str(config)]) == 0
            assert capsys.readouterr().err == ""
            await store.put("into", "a", b"x")
            assert (await command("check", "--repair"))[0] == 0
            await store.delete("out", "b")
            code, (result,) = await command("sync")
            assert (code, result["trash_days"], result["trash_objects"], result["trash_bytes"]) == (0, 7, 2, 4)


@pytest.mark.parametrize("words", [["--dry-run"], ["check", "--dry-run"], ["sync", "--repair"]])
def test_a_flag_of_another_command_is_rejected(words, capsys):
    with pytest.raises(SystemExit, match="2"):
        bridge.main([*words, "--config", "gateway.toml"])
    assert "only applies to" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["run", "status", "sync", "check", "confirm", "trash", "restore", "rewind", "skip"])
def test_the_examples_in_the_help_of_each_command_parse(name, capsys):
    with pytest.raises(SystemExit, match="0"):
        bridge.main([name, "--help"])
    examples = capsys.readouterr().out.split("examples:\n")[-1].split("\n\n")[0].splitlines()
    assert {bridge.build_parser().parse_args(line.split("|")[0].split()[2:]).what for line in examples} == {name}
