"""Derives the code of a command's failure from its text. No other module reads our own messages.

A session caches a command's exception as text. That is replicated state, so it cannot gain a field.
"""

from oarlock.errors import CommandFailed, with_code

FRAMES = "__oarlock_frames__"
"""The attribute in which a `CommandFailed` keeps the `frames_note` of a cause that has lost its traceback.

The cause cannot have the note itself, because the application may raise it again, or keep it in its state.
"""


def command_failure(text: str) -> CommandFailed:
    """Return the failure of a command, given the class name and the message of its exception as one text.

    The first attempt and its retries all get their failure from here, so that they have the same code.
    """
    failure = CommandFailed(text)
    return with_code(failure, "full") if text.startswith("Full: ") else failure
