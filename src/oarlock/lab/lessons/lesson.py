"""The structure of a lesson. A lesson consists of scenes, and each scene is a simulation with captions."""

import msgspec

Commands = tuple[tuple[float, str], ...]


class Step(msgspec.Struct, frozen=True):
    """A moment at which a lesson pauses and shows a caption."""

    time: float
    text: str
    """The caption. Put *asterisks* around a technical term where the caption defines it."""
    marks: str = ""
    """What to highlight, separated by spaces: ``n1`` is a member, and ``3`` is a log index."""
    selects: int = 0
    """The member whose variables the caption is about, if any."""
    reveals: str = ""
    """The symbols and controls that the caption introduces, named as in `page/lesson.js`.

    Lessons draw these symbols and controls only from this step on.
    """
    aside: str = ""
    """A remark in smaller print, below the caption."""
    action: str = ""
    """A label that replaces "Next" when the button triggers an action, such as "Stop the leader"."""
    choices: tuple[str, ...] = ()
    """The possible answers, if the caption asks for a prediction. The next step shows the outcome."""
    correct: int = 0
    """The index of the correct answer in `choices`."""
    code: str = ""
    """A substring of the description of the event whose source the "Show the code" button displays."""


class Scene(msgspec.Struct, frozen=True, kw_only=True):
    """One simulation within a lesson, and the steps at which it pauses to show a caption."""

    script: Commands
    without: str = ""
    """The name of a Raft rule that is disabled in this scene."""
    until: float
    seed: int = 1
    steps: tuple[Step, ...]

    @property
    def commands(self) -> Commands:
        return (*self.script, (0, f"without {self.without}")) if self.without else self.script

    def what_if(self, *steps: Step, add: Commands = (), without: str = "") -> Scene:
        """Return a variant of this scene with additional commands, or with a Raft rule disabled."""
        until = max(self.until, steps[-1].time + 0.5)
        return Scene(script=(*self.script, *add), without=without, until=until, seed=self.seed, steps=steps)


class Lesson(msgspec.Struct, frozen=True, kw_only=True):
    """One lesson about Raft."""

    name: str
    """Identifies the lesson in links and in `--lesson`."""
    title: str
    scenes: tuple[Scene, ...]
    remember: tuple[str, ...]
    """The summary that ends the lesson."""
    differs: str = ""
    """Any differences between Oarlock and the Raft paper on the lesson's topic."""
