"""Encodes and decodes peer messages and log records, without doing any I/O.

There are two layers:

- `framing` puts each payload into a frame, with a length, a version, a group ID and a checksum. `framing`
  also splits an incoming byte stream into frames.
- `messages` and `entries` use MessagePack, encoded by msgspec. A struct is encoded as an array of its fields,
  in the order of their definition (`oarlock.raft.messages`, `oarlock.raft.types`).

**Compatibility.** The frame's first twelve bytes and the handshake never change their meaning. A member can
therefore always report that a peer speaks another version of the protocol. Within a version, fields are only
added at the end of a struct, with a default: an older reader skips them, and a newer reader uses the default
if they are missing. Any other change increases `PROTOCOL_VERSION`. A member supports its own protocol version
and the previous one. The handshake selects the highest version that both members support. A rolling upgrade
must therefore not skip a version of the protocol.

**Limits.** Length fields are never trusted: a frame above the reader's limit is rejected as soon as its
header arrives, and MessagePack's inner lengths are bounded by the frame around them. Invalid input only ever
raises `WireError`.
"""
