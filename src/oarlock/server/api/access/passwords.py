"""Hashes and verifies passwords with bcrypt, in a worker thread.

bcrypt is deliberately slow, so it must not run on the event loop. A single worker thread keeps a burst of
logins from occupying every CPU, and fair queuing keeps one client from starving the others.
"""

import base64

import bcrypt

from oarlock.rpc.grpc import ServerCall
from oarlock.server.api.scheduling.worker import Worker

_LENGTH = 72
"""bcrypt only uses the first 72 bytes of a password. As in etcd, longer passwords are allowed."""


class PasswordHasher:
    """Hashes and verifies passwords in a worker thread.

    `hashed` and `match` raise `Busy` if too many passwords are queued, and `RpcError` if the client has
    disconnected.

    Args:
        cost: the bcrypt cost. Raising the cost by 1 doubles the time that hashing takes.
    """

    def __init__(self, cost: int) -> None:
        self._worker = Worker()
        self._cost = cost

    async def hashed(self, call: ServerCall, password: str) -> str:
        """The hash of `password` in base64, as it is stored and replicated."""
        clear = password.encode()[:_LENGTH]
        made = await self._worker.run(call, lambda: bcrypt.hashpw(clear, bcrypt.gensalt(self._cost)))
        return base64.b64encode(made).decode()

    async def match(self, call: ServerCall, password: str, stored: bytes) -> bool:
        """Whether `stored` is the hash of the password. A malformed hash matches no password."""

        def compare() -> bool:
            try:
                return bcrypt.checkpw(password.encode()[:_LENGTH], stored)
            except ValueError:
                return False

        return await self._worker.run(call, compare)
