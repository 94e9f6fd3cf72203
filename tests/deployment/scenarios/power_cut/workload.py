"""Runs in the guest: sends and receives all traffic, and prints each event as a line of JSON for the host.

    ROOT traffic BOOT FIRST_PX_NUMBER EXP    runs until the power is cut; with BOOT 0 it only receives
    ROOT streams                             creates the NATS streams
    ROOT ready                               fails unless px and NATS respond
    ROOT stored                              prints what the guest has stored

A line that is printed just before a cut may not reach the host. So a receiver does not delete what it pops: the same
transaction moves it to a list `kept:…`, as a service would store its work.
"""

import itertools
import json
import os
import sys
import threading
import time
import traceback
from functools import partial
from pathlib import Path

from clients import Nats, Px, Redis

ROOT = Path(sys.argv[1])
SOURCE, TARGET, STREAM = 14222, 14223, "PLANT"
CALLS = ("requests", "durable")
IN_FLIGHT = 8
"""Each kind of traffic has so many unfinished messages."""

PER_BOOT = 1_000_000
EXP_MAX = 1800

printing = threading.Lock()
room = {flow: threading.Semaphore(0) for flow in (*CALLS, "px", "bridge")}
unfinished: set[tuple[str, int]] = set()


def say(event: str, flow: str = "", number: int = 0, error: str = "") -> None:
    with printing:
        print(json.dumps([event, flow, number, error]), flush=True)


def redis(site: str) -> Redis:
    return Redis(ROOT / site / "store/valkey.sock")


def px() -> Px:
    return Px(ROOT / "cluster/alpha.data/px.sock")


def numbers(flow: str, first: int, started: threading.Barrier):
    """Yield a number whenever there is room. The second follows when each kind has finished its first."""
    for number in itertools.count(first):
        unfinished.add((flow, number))
        say("sent", flow, number)
        yield number
        room[flow].acquire()
        if number == first:
            started.wait()
            room[flow].release(IN_FLIGHT - 1)


def finish(flow: str, number: int) -> None:
    if (flow, number) in unfinished:
        unfinished.remove((flow, number))
        room[flow].release()


def call(flow: str, numbered, exp: int) -> None:
    lisbon = redis("lisbon")
    for number in numbered:
        request = {"cmd": flow, "dst": "ghent", "json": number, "ref": str(number), "ret": f"responses.{flow}"}
        lifetime = {"keep": 86400, "exp": EXP_MAX} if flow == "durable" else {"exp": exp}
        lisbon.call("LPUSH", "msgbus.system.local", json.dumps(request | lifetime))
        say("acknowledged", flow, number)


def serve(flow: str) -> None:
    ghent, queue = redis("ghent"), f"msgbus.{flow}"
    while True:
        request = json.loads(entry := ghent.call("BLMOVE", queue, queue, "RIGHT", "RIGHT", 0))
        response = {"ref": request["ref"], "dst": request["src"], "json": request["json"]}
        ghent.call("MULTI")
        ghent.call("LREM", queue, -1, entry)
        ghent.call("RPUSH", f"kept:{flow}", request["json"])
        ghent.call("LPUSH", "msgbus.system.reply", json.dumps(response))
        ghent.call("EXEC")
        say("delivered", flow, request["json"])


def outcome(entry: str) -> tuple[int, str]:
    response = json.loads(entry)
    number = int(response["ref"])
    if error := response["err"]:
        return number, f"{error['code']} {error['message']}"
    assert response["json"] == number, f"the response to another request: {entry}"
    return number, ""


def collect(flow: str) -> None:
    lisbon = redis("lisbon")
    while True:
        number, error = outcome(lisbon.call("BLMOVE", f"responses.{flow}", f"kept:{flow}", "RIGHT", "RIGHT", 0))
        say("ended", flow, number, error)
        finish(flow, number)


def submit(member: Px, numbered) -> None:
    for number in numbered:
        member.send(id="power-cut", seq=number, data=str(number))


def confirm(member: Px) -> None:
    while True:
        response = member.receive()
        assert "number" in response, f"px has rejected an entry: {response}"
        say("acknowledged", "px", response["seq"])
        finish("px", response["seq"])


def follow(member: Px) -> None:
    while True:
        say("delivered", "px", int(member.receive()["data"]))


def publish(numbered) -> None:
    source = Nats(SOURCE)
    for number in numbered:
        source.request("plant.energy", str(number))
        say("acknowledged", "bridge", number)


def subscribe(target: Nats) -> None:
    for number in map(int, target.payloads()):
        say("delivered", "bridge", number)
        finish("bridge", number)


def watch_syncs(started: threading.Barrier) -> None:
    """Report when all that was printed before `syncing` must be on the disk: a second later, unless the disk is busy.

    WAITAOF cannot tell, because Valkey 9.1 without a replica confirms at once.
    """
    sites = [redis("lisbon"), redis("ghent")]

    def wait_for_disk() -> None:
        for site in sites:
            site.call("INCR", "syncs")  # Valkey decides on a sync when it writes
            while not {"aof_pending_bio_fsync:0", "aof_buffer_length:0"} <= {*site.call("INFO", "persistence").split()}:
                time.sleep(0.02)

    started.wait()
    while True:
        say("syncing")
        wait_for_disk()
        time.sleep(1.05)
        wait_for_disk()
        say("synced")


def traffic(boot: int, first_px_number: int, exp: int) -> None:
    target, follower, member = Nats(TARGET), px(), px()
    Nats(TARGET).consume(target, STREAM, "new")
    follower.send(follow=follower.last_number() + 1)
    tasks = [partial(task, flow) for task in (serve, collect) for flow in CALLS]
    tasks += [partial(subscribe, target), partial(follow, follower), partial(confirm, member)]
    if boot:
        started, first = threading.Barrier(len(room) + 1), boot * PER_BOOT
        tasks += [partial(call, flow, numbers(flow, first, started), exp) for flow in CALLS]
        tasks += [partial(publish, numbers("bridge", first, started)), partial(watch_syncs, started)]
        tasks += [partial(submit, member, numbers("px", first_px_number, started))]
    for task in tasks:
        threading.Thread(target=task).start()


def stream(port: int) -> list[int]:
    server, reader = Nats(port), Nats(port)
    count = server.request(f"$JS.API.STREAM.INFO.{STREAM}", "")["state"]["messages"]
    server.consume(reader, STREAM, "all")
    return [int(text) for text in itertools.islice(reader.payloads(), count)]


def stored() -> dict:
    member, lisbon, ghent = px(), redis("lisbon"), redis("ghent")
    count = member.last_number()
    member.send(follow=1)
    flows = {
        "px": {"delivered": [int(member.receive()["data"]) for _ in range(count)]},
        "bridge": {"source": stream(SOURCE), "delivered": stream(TARGET)},
    }
    for flow in CALLS:
        ended = [outcome(entry) for entry in lisbon.call("LRANGE", f"kept:{flow}", 0, -1)]
        flows[flow] = {"ended": ended, "delivered": list(map(int, ghent.call("LRANGE", f"kept:{flow}", 0, -1)))}
    return flows


def fail(failure) -> None:
    traceback.print_exception(failure.exc_value)
    say("failed", error=repr(failure.exc_value))
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    if sys.argv[2] == "traffic":
        traffic(*map(int, sys.argv[3:]))
    elif sys.argv[2] == "ready":
        px().last_number()
        for port in (SOURCE, TARGET):
            Nats(port).request(f"$JS.API.STREAM.INFO.{STREAM}", "")
    elif sys.argv[2] == "streams":
        for port in (SOURCE, TARGET):
            Nats(port).request(f"$JS.API.STREAM.CREATE.{STREAM}", json.dumps({"name": STREAM, "subjects": ["plant.>"]}))
    else:
        print(json.dumps(stored()))
