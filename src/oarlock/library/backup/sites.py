"""`Site`: where a cluster runs. Nothing else tells a copy of a cluster from its successor."""

from typing import NamedTuple

from oarlock.library.identity import BootstrapArguments
from oarlock.storage.snapshot_file import Footer, Label


class Site(NamedTuple):
    """A cluster's token, or "" if it is not known, and the addresses at which its members find each other."""

    token: str
    urls: frozenset[str]

    @classmethod
    def of_member(cls, origin: BootstrapArguments) -> Site:
        urls = frozenset(origin.join).union(*(each.peer_urls for each in origin.members))
        return cls(origin.known_token, urls)

    @classmethod
    def of_backup(cls, footer: Footer) -> Site:
        label, members = footer.label or Label(0), footer.stored.snapshot.configuration.members
        return cls(label.token, frozenset(label.join).union(*(each.peer_urls for each in members)))

    def has_other_token_than(self, other: Site) -> bool:
        return bool(self.token and other.token) and self.token != other.token

    def differs_from(self, other: Site) -> bool:
        """Return whether these may be two clusters. One that replaces its hosts in turn keeps an address."""
        if self.has_other_token_than(other):
            return True
        return bool(self.urls and other.urls) and self.urls.isdisjoint(other.urls)
