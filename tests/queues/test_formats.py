"""Lua and Python read a request's start and a retry's member alike, whatever text they contain."""

import random

import orjson

from rmb_peer.protocol.address import Address
from rmb_peer.queues.codec.messages import incoming_request, incoming_response
from rmb_peer.queues.received.formats import Head, read_head, read_member
from rmb_peer.queues.scripts import lua
from tests.support.services import emptied

PIECES = '"', "\\", '","src":"9', '"exp":1', ',"cmd":"', "é", "\n", " ", "a", "}", ":", "0"
READ = lua.assemble("""--@include lib/waiting.lua
local members = { retry_member(false, ARGV[2], ARGV[1]), retry_member(true, ARGV[2], ARGV[1]),
  scheduled_member(ARGV[2], ARGV[1]) }
for i, member in ipairs(members) do
  local one = request_in(keys.LATER, member)
  members[i] = { member, one and { one.uid, one.source, one.command, entry_of(one) } or {} }
end
return members""")


async def test_both_languages_read_the_same(store_of_worker):
    chance = random.Random(1)
    async with emptied(store_of_worker) as redis:
        for _ in range(40):
            uid, command, tags = ("".join(chance.choices(PIECES, k=chance.randrange(1, 5))) for _ in range(3))
            usual = {"payload": b'{"exp":1,"cmd":"x"}', "schema": "application/json", "timestamp_s": 1}
            request = incoming_request(
                uid=uid, source=Address(7, "web"), command=command, expiration_s=9, tags=tags, **usual
            )
            response = incoming_response(reference=uid, source="7", error=None, **usual)
            own_job = orjson.dumps({"ver": 1, "ref": uid, "exp": 9})
            for entry, head in (request, Head(uid, "7:web", command)), (response, None), (own_job, None), (b"x", None):
                kinds = []
                for raw, in_lua in await redis.eval(READ, 0, entry, command):
                    member = read_member(raw)
                    assert (member.command, read_head(raw, member.entry_at)) == (command, head)
                    assert in_lua == ([*(text.encode() for text in head), entry] if head else [])
                    kinds.append((member.is_crashed, member.is_scheduled))
                assert kinds == [(True, False), (False, False), (False, True)]
