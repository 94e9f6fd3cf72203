"""Reports the application logins that a site has brought from its embedded Redis to its own."""

from collections.abc import Iterator

from rmb_peer.apps.logins import LOGINS, SEEN
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.store.full import Call


class UnservedLogins:
    """The stored logins in a Redis that is not embedded. They are only a warning, because the users may exist."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._names: list[str] | None = None

    async def refresh(self) -> None:
        """Read the logins until there are none. Only a restore adds some, and no gateway runs meanwhile."""
        if self._names != []:
            fields = await self._call("HKEYS", LOGINS)
            self._names = sorted(field.decode(errors="replace") for field in fields if field != SEEN)

    def problems(self) -> Iterator[Problem]:
        """Yield a warning if there are logins."""
        if self._names:
            cause = f"The gateway serves these application logins only with an embedded Redis: {', '.join(self._names)}"
            remedy = (
                "for each application that has no user on this Redis yet, follow `rmb-peer app add NAME`. "
                f"Then run `DEL {LOGINS}` in the gateway's database"
            )
            yield Problem("logins_not_served", Severity.WARNING, cause, remedy)
