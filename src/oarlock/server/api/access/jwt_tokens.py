"""Stateless auth tokens: JSON Web Tokens, for `--auth-token jwt,…`.

A token contains the user name and a signature, which members verify with the key given in `--auth-token`.
Tokens are not stored, so they cannot be revoked individually.

Each token contains the auth revision at which it was issued. After any change to users or roles, reads and
writes with an older token are rejected, and clients have to authenticate again.
"""

import re
import time
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from oarlock.errors import UsageError
from oarlock.host.text_files import read_small_file
from oarlock.rpc.grpc import RpcError, StatusCode
from oarlock.server.kv import Store
from oarlock.server.kv.auth.errors import AuthReason, AuthRefused
from oarlock.server.kv.auth.permissions import Auth, Caller
from oarlock.tls import pem

TTL = "5m"
"""etcd's default."""
CACHE_SIZE = 1024
"""Size of the cache of verified tokens. Verifying a signature costs as much as several requests."""
VERIFY_ONLY = (StatusCode.UNKNOWN, "auth: token signing attempted with verify-only key")
_OPTIONS = ("sign-method", "pub-key", "priv-key", "ttl")
_METHODS = re.compile(r"(RS|PS|ES|HS)(256|384|512)")
_UNITS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 1e-3}
_DURATION = re.compile(r"(?:\d+(?:\.\d+)?(?:h|ms|m|s))+")


class _Claims(NamedTuple):
    user: str
    revision: int
    expires: float


class JwtTokens:
    """Issues and verifies JSON Web Tokens.

    Args:
        options: the part of `--auth-token` after `jwt,`, such as
            ``sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m``.

    Raises:
        UsageError: an option is wrong or missing, or a key cannot be read.
    """

    def __init__(self, store: Store, options: str) -> None:
        self._store = store
        given = _parse(options)
        self._method = given["sign-method"]
        self._lifetime = _seconds(given["ttl"])
        self._private, self._public = _keys(self._method, given["priv-key"], given["pub-key"])
        self._claims: Callable[[str], _Claims] = lru_cache(CACHE_SIZE)(self._verified)

    async def issue(self, user: str, revision: int) -> str:
        if self._store.auth is None or self._store.auth.revision != revision:
            raise AuthRefused(AuthReason.OLD_REVISION)
        if self._private is None:
            raise RpcError(*VERIFY_ONLY)
        claims = {"username": user, "revision": revision, "exp": int(time.time() + self._lifetime)}
        return jwt.encode(claims, key_for(self._method, self._private), self._method)

    def caller(self, token: str, auth: Auth) -> Caller:
        try:
            claims = self._claims(token)
        except jwt.PyJWTError, KeyError, TypeError, ValueError, OverflowError:
            raise AuthRefused(AuthReason.INVALID_TOKEN) from None
        if claims.expires <= time.time():
            raise AuthRefused(AuthReason.INVALID_TOKEN)
        return Caller(claims.user, claims.revision)

    def _verified(self, token: str) -> _Claims:
        """Verify a token's signature and return its claims, without checking its expiry."""
        checks = {"verify_exp": False, "verify_aud": False, "verify_sub": False, "verify_jti": False}
        key = key_for(self._method, self._public)
        claims = jwt.decode(token, key, [self._method], options=checks)  # type: ignore[arg-type]
        user, revision = claims["username"], claims["revision"]
        if not isinstance(user, str):
            raise TypeError("the user name is not a string")
        return _Claims(user, int(revision), float(claims.get("exp", "inf")))


def key_for(method: str, key: Any) -> Any:
    """Return a key in the form that PyJWT takes. Since 2.16, it wants one that is bound to its method."""
    bound = getattr(jwt, "Key", None)
    return key if bound is None else bound.load(key, method)


def _parse(options: str) -> dict[str, str]:
    given = {"pub-key": "", "priv-key": "", "ttl": TTL}
    for option in options.split(",") if options else ():
        name, equals, value = option.partition("=")
        if name not in _OPTIONS or not equals:
            raise UsageError(f"--auth-token jwt: {option!r}: use {', '.join(_OPTIONS)}, each with a value")
        given[name] = value
    if not _METHODS.fullmatch(given.get("sign-method", "")):
        raise UsageError("--auth-token jwt: sign-method is required: RS256, PS256, ES256, HS256 or longer")
    return given


def _seconds(text: str) -> float:
    """Parse a duration in Go's syntax: 10m, 1h30m."""
    if not _DURATION.fullmatch(text):
        raise UsageError(f"--auth-token jwt: ttl={text} is not a duration like 10m or 1h30m")
    return sum(float(amount) * _UNITS[unit] for amount, unit in re.findall(r"([\d.]+)(h|ms|m|s)", text))


def _keys(method: str, private_file: str, public_file: str) -> tuple[Any, Any]:
    """Return the signing key (None if not configured) and the verification key."""
    if method.startswith("HS"):
        secret = _read(private_file)
        return secret, secret
    if not private_file and not public_file:
        raise UsageError("--auth-token jwt: give a priv-key to create tokens, or a pub-key to verify them")
    try:
        private: Any = None
        if private_file:
            private = serialization.load_pem_private_key(pem.read(private_file, pem.KEY), None)
        public: Any = (
            _public_key(pem.read(public_file, pem.PUBLIC_KEY)) if public_file else private.public_key()
        )
    except (ValueError, TypeError, UsageError) as error:  # TypeError: the key is encrypted
        raise UsageError(f"--auth-token jwt: cannot read a key: {error}") from None
    if private is not None and private.public_key() != public:
        raise UsageError("--auth-token jwt: pub-key and priv-key do not match")
    if not isinstance(public, ec.EllipticCurvePublicKey if method.startswith("ES") else rsa.RSAPublicKey):
        raise UsageError(f"--auth-token jwt: sign-method={method} needs a different type of key")
    return private, public


def _public_key(text: bytes) -> Any:
    """Load a public key, which may be inside a certificate."""
    if b"BEGIN CERTIFICATE" in text:
        return x509.load_pem_x509_certificate(text).public_key()
    return serialization.load_pem_public_key(text)


def _read(file: str) -> bytes:
    """Read an HMAC secret verbatim.

    White space is not stripped, because the secret may be binary, and other programs that sign tokens with
    the same file use its exact bytes.
    """
    if not file:
        raise UsageError("--auth-token jwt: priv-key is required: the file with the secret")
    try:
        return read_small_file(file)
    except UsageError as error:
        raise UsageError(f"--auth-token jwt: {error}") from None
