"""The structure of a lesson: scenes, each of which is a run with captioned steps."""

from __future__ import annotations

import msgspec

Commands = tuple[tuple[float, str], ...]


class Step(msgspec.Struct, frozen=True):
    """A moment at which a lesson pauses and shows a caption."""

    time: float
    text: str
    """The caption. A term is set in *asterisks* where it is defined."""
    marks: str = ""
    """What to highlight, separated by spaces: ``n1`` is a member, and ``3`` an index of the logs."""
    reveals: str = ""
    """Parts of the page that are shown from this step on, in later lessons too: see `page/lesson.js`."""
    action: str = ""
    """A label for the button that leads to the next step, if the learner causes what happens next."""
    choices: tuple[str, ...] = ()
    """The predictions from which the learner chooses. The next step shows the outcome."""
    correct: int = 0
    """The position of the right prediction in `choices`."""
    code: str = ""
    """Words from the story event whose code the step offers to show."""


class Scene(msgspec.Struct, frozen=True, kw_only=True):
    """A run, and the steps that lead through it."""

    script: Commands
    without: str = ""
    """The name of a rule that is disabled in this scene."""
    until: float
    seed: int = 1
    steps: tuple[Step, ...]

    @property
    def commands(self) -> Commands:
        return (*self.script, (0, f"without {self.without}")) if self.without else self.script

    def what_if(self, *steps: Step, add: Commands = (), without: str = "") -> Scene:
        """Return a replay of this scene with additional commands or a disabled rule."""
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
    """How the production core differs from the paper on this topic, if it does."""
