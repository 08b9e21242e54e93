"""The exception that access control raises, and the possible reasons.

The messages are for Oarlock's own logs; `oarlock.server.api.errors` has the messages that etcd clients
expect.
"""

import enum

from oarlock.server.kv.errors import KvError


class AuthReason(enum.Enum):
    """The reasons why access control rejects a request. Each value is an error message."""

    NO_ROOT_USER = "the user root does not exist: without it, access control could never be disabled"
    NO_ROOT_ROLE = "the user root does not have the role root"
    NOT_ENABLED = "access control is not enabled, so there is no login"
    USER_EXISTS = "a user with this name already exists"
    USER_EMPTY = "access control is enabled, and the request does not name a user"
    USER_NOT_FOUND = "the user does not exist"
    ROLE_EXISTS = "a role with this name already exists"
    ROLE_EMPTY = "the role has no name"
    ROLE_NOT_FOUND = "the role does not exist"
    ROLE_NOT_GRANTED = "the user does not have this role"
    PERMISSION_MISSING = "the request does not contain a permission"
    PERMISSION_NOT_GRANTED = "the role does not have this permission"
    WRONG_PASSWORD = "unknown user or wrong password"
    NO_PASSWORD = "this user has no password: log in with a certificate"
    DENIED = "the user does not have the necessary permission"
    OLD_REVISION = "users or roles have changed since the request was made: try again"
    INVALID_TOKEN = "the token is unknown or has expired: log in again"
    PROTECTED = "the change would lock everybody out, or the permission could never apply"


class AuthRefused(KvError):
    """Access control rejected a request, or a change to users or roles is invalid. `reason` says why."""

    def __init__(self, reason: AuthReason) -> None:
        self.reason = reason
        super().__init__(reason.value)
