"""Seeded generators of well-formed but hostile values, for property tests of input that comes from remote parties.

A test loops over `rounds(n)`. By default that is `n` rounds with fixed seeds. `RMB_HOSTILE_S=600` keeps every such
test running for that many seconds, and `RMB_HOSTILE_SEED` sets the first seed, which replays a failure.
"""

import os
import time
from itertools import count
from random import Random

NUMBERS = sorted({0, 1, 2, 10**9} | {2**bits + step for bits in (7, 8, 16, 31, 32, 53, 63, 64) for step in (-1, 0, 1)})

TEXTS = (
    *("", " ", "\t", "\n", "\r\n", "\x00", "\x1b[2J", "\x7f", "\x85", "\u2028", "\u202e", "\ufeff", "ü", "😀"),
    *(".", "..", "/", "../", "*", ">", "$JS.API", "_INBOX", "%s", "%00", "{0}", '"', "'", "\\", ":", "-1", "NaN"),
)


def rounds(quick):
    """Yield one seeded `Random` per round. The seed is printed, so pytest shows it when a round fails."""
    first = int(os.environ.get("RMB_HOSTILE_SEED", "0"))
    seconds = float(os.environ.get("RMB_HOSTILE_S", "0"))
    deadline = time.monotonic() + seconds
    for seed in count(first):
        if seed >= first + quick and time.monotonic() >= deadline:
            return
        print(f"RMB_HOSTILE_SEED={seed}")
        yield Random(seed)


def number(rng, bits=64, signed=False):
    """Return a boundary value or a small number that fits an integer field of this width."""
    limit = 2 ** (bits - signed)
    value = rng.choice([n for n in NUMBERS if n < limit]) if rng.random() < 0.7 else rng.randrange(min(100, limit))
    return -value - 1 if signed and rng.random() < 0.3 else value


def text(rng, longest=70_000):
    """Return a string with control characters, separators or wildcards; sometimes a very long one."""
    value = "".join(rng.choice(TEXTS) if rng.random() < 0.6 else "name" for _ in range(rng.randrange(5)))
    if rng.random() < 0.15:
        value += "x" * rng.choice((255, 256, 1024, 4097, longest))
    return value[:longest]


def blob(rng, longest=70_000):
    """Return random bytes whose length is often that of a key, a hash or a signature, or one byte off."""
    return rng.randbytes(min(longest, rng.choice((0, 1, 16, 31, 32, 33, 63, 64, 65, 4096, longest))))


def json_value(rng, depth=2):
    """Return a JSON value of any type."""
    kind = rng.randrange(7 if depth else 5)
    if kind == 5:
        return [json_value(rng, depth - 1) for _ in range(rng.randrange(4))]
    if kind == 6:
        return {text(rng, 300): json_value(rng, depth - 1) for _ in range(rng.randrange(4))}
    return (None, rng.random() < 0.5, number(rng, signed=True), rng.choice((0.5, -1e308, 1e308)), text(rng))[kind]


def mutated_json(rng, value):
    """Return a copy of a valid JSON value in which one member, at any depth, is replaced or missing."""
    if not value or not isinstance(value, dict | list) or rng.random() < 0.05:
        return json_value(rng)
    copy = value.copy()
    key = rng.choice(list(copy)) if isinstance(copy, dict) else rng.randrange(len(copy))
    if rng.random() < 0.15:
        del copy[key]
    else:
        copy[key] = mutated_json(rng, copy[key])
    return copy


def mutate_message(rng, message, share=0.3):
    """Replace about `share` of the fields of a protobuf message, in place and at any depth, and return the message."""
    for field in message.DESCRIPTOR.fields:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            _mutate_map(rng, getattr(message, field.name), field.message_type, share)
        elif field.is_repeated:
            _mutate_repeated(rng, getattr(message, field.name), field, share)
        elif field.message_type is not None:
            if message.HasField(field.name) or rng.random() < share / 3:
                mutate_message(rng, getattr(message, field.name), share)
        elif rng.random() < share:
            setattr(message, field.name, _scalar(rng, field))
    return message


def disordered(rng, messages):
    """Return the messages with some of them missing, duplicated or out of order."""
    result = [message for message in messages for _ in range(rng.choice((0, 1, 1, 1, 1, 2, 5)))]
    for _ in range(len(result) // 3):
        first, second = rng.randrange(len(result)), rng.randrange(len(result))
        result[first], result[second] = result[second], result[first]
    return result


def _mutate_map(rng, entries, entry_type, share):
    key, value = entry_type.fields
    if rng.random() >= share:
        return
    if value.message_type is None:
        entries[_scalar(rng, key)] = _scalar(rng, value)
    else:
        mutate_message(rng, entries[_scalar(rng, key)], share)


def _mutate_repeated(rng, items, field, share):
    added = rng.choice((1, 2, 20)) if rng.random() < share else 0
    if field.message_type is None:
        items.extend(_scalar(rng, field) for _ in range(added))
        return
    for _ in range(added):
        items.add()
    for item in items:
        mutate_message(rng, item, share / 2)


def _scalar(rng, field):
    integers = {
        field.CPPTYPE_INT32: (32, True),
        field.CPPTYPE_INT64: (64, True),
        field.CPPTYPE_UINT32: (32, False),
        field.CPPTYPE_UINT64: (64, False),
        field.CPPTYPE_ENUM: (32, True),
    }
    if field.cpp_type in integers:
        return number(rng, *integers[field.cpp_type])
    if field.cpp_type == field.CPPTYPE_BOOL:
        return rng.random() < 0.5
    if field.cpp_type == field.CPPTYPE_STRING:
        return blob(rng) if field.type == field.TYPE_BYTES else text(rng)
    return rng.choice((0.0, -1.0, 1e38, float("inf"), float("nan")))
