"""Certificates for a local test cluster, issued by a throwaway CA.

The certificates are for demos, benchmarks and tests. The certificates work with both Oarlock and etcd, which
take the same TLS flags.
"""

from pathlib import Path
from ssl import SSLContext

from oarlock.tls import Certificates, client_context
from oarlock.tls.authority import Authority


class DemoCertificates:
    """The certificates of a test cluster and its clients, as files in one directory.

    Attributes:
        authority: Issues further certificates: ``authority.issue("alice", hosts=())``.
        server: The certificate that members present to clients.
        peer: The certificate that members present to each other.
        client: The certificate that clients present to members, with the common name ``client``.
        server_flags: Flags that make a member use the server and peer certificates, and require certificates
            from clients and peers.
        client_flags: Flags that make `oarlock` and `etcdctl` use the client certificate.
    """

    def __init__(self, directory: Path) -> None:
        self.authority = authority = Authority(directory)
        self.server = server = authority.issue("server")
        self.peer = peer = authority.issue("peer")
        self.client = client = authority.issue("client", hosts=())
        trust = str(authority.file)
        self.server_flags = (
            *("--cert-file", server.cert_file, "--key-file", server.key_file),
            *("--trusted-ca-file", trust, "--client-cert-auth"),
            *("--peer-cert-file", peer.cert_file, "--peer-key-file", peer.key_file),
            *("--peer-trusted-ca-file", trust, "--peer-client-cert-auth"),
        )
        self.client_flags = ("--cacert", trust, "--cert", client.cert_file, "--key", client.key_file)

    def context(
        self, certificates: Certificates | None = None, protocols: tuple[str, ...] = ("h2",)
    ) -> SSLContext:
        """Return a TLS context for `oarlock.client.Client`.

        With empty `protocols`, the context suits an HTTP/1.1 client.
        """
        return client_context(certificates or self.client, protocols)
