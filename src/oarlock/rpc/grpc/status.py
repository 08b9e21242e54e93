"""gRPC's status codes, and the exception that carries one (gRPC over HTTP/2 protocol, "Responses")."""

from enum import IntEnum
from typing import Final

from oarlock.errors import OarlockError
from oarlock.rpc.http2.errors import ErrorCode
from oarlock.rpc.http2.stream import CONNECTION_LOST


class StatusCode(IntEnum):
    """The seventeen status codes of gRPC, with their numbers."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class RpcError(OarlockError):
    """A gRPC call failed with the status in `code`.

    Attributes:
        code: the gRPC status.
        message: the server's error message, or a local description if it sent none.
        not_processed: True if the server is known not to have processed the call, so that a retry is safe.
    """

    code: StatusCode  # type: ignore[assignment]  # This protocol has its own codes.

    def __init__(self, code: StatusCode, message: str = "", *, not_processed: bool = False) -> None:
        self.code = code
        self.message = message
        self.not_processed = not_processed
        super().__init__(f"{code.name}: {message}" if message else code.name)


FROM_NUMBER: Final = {int(code): code for code in StatusCode}

# The status for a RST_STREAM code, from "HTTP2 Transport Mapping", section "Errors".
FROM_RESET: Final[dict[int, StatusCode]] = {
    CONNECTION_LOST: StatusCode.UNAVAILABLE,
    ErrorCode.REFUSED_STREAM: StatusCode.UNAVAILABLE,
    ErrorCode.CANCEL: StatusCode.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: StatusCode.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: StatusCode.PERMISSION_DENIED,
}

# The status of a response without a grpc-status, from "HTTP to gRPC Status Code Mapping".
FROM_HTTP: Final = {
    400: StatusCode.INTERNAL,
    401: StatusCode.UNAUTHENTICATED,
    403: StatusCode.PERMISSION_DENIED,
    404: StatusCode.UNIMPLEMENTED,
    429: StatusCode.UNAVAILABLE,
    502: StatusCode.UNAVAILABLE,
    503: StatusCode.UNAVAILABLE,
    504: StatusCode.UNAVAILABLE,
}
