"""The messages of the scenarios: JSON as sensors send it, which compresses well."""

import json
from random import Random

_READINGS = ("voltage", "current", "power_factor", "temperature", "frequency", "energy_total")


def telemetry(count: int) -> list[bytes]:
    """Return messages of about 500 bytes, the same ones in every run."""
    random = Random(1)

    def message(number: int) -> bytes:
        fields = {"device": f"meter-{random.randrange(500):04}", "sequence": number, "time": 1798000000 + number}
        readings = [
            {"name": name, "value": round(random.uniform(0, 400), 2), "quality": "good", "unit": "si"}
            for name in _READINGS
        ]
        return json.dumps(fields | {"readings": readings}).encode()

    return [message(number) for number in range(count)]
