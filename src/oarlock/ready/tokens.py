"""`Tokens`: compares the tokens of members and of files, which a rotation can leave unequal."""

from hashlib import sha256
from typing import NamedTuple


class Tokens(NamedTuple):
    """The tokens that a member accepts."""

    client: list[str]
    admin: list[str]

    def checksum(self) -> str:
        """Return a text that tells sets of tokens apart, and is too short to confirm a guess."""
        text = repr([sorted({token.strip() for token in each}) for each in self])
        return sha256(text.encode()).hexdigest()[:4]
