import pytest

from oarlock.sim.figures import FIGURES, play
from oarlock.sim.figures.catalogue import Figure


def small(number: str, series: int = 2) -> Figure:
    figure = FIGURES[number]
    return Figure(figure.number, figure.title, figure.unit, 5, figure.series[:series], figure.source)


@pytest.mark.slow
def test_the_number_of_processes_does_not_change_the_outcome() -> None:
    figures = [small("9.9")]
    ((_, alone),) = play(figures, runs=150, jobs=1)
    ((_, parallel),) = play(figures, runs=150, jobs=2)
    assert alone == parallel
    assert len({time for each in alone for time in each.like_for_like.times}) == 2 * 150


def test_the_seed_changes_the_outcome() -> None:
    figures = [small("9.9")]
    assert list(play(figures, seed=1)) != list(play(figures, seed=2))


def test_a_figure_has_the_same_results_alone_and_among_others() -> None:
    among = list(play([small("9.5"), small("9.7"), small("9.9")]))
    assert list(play([small("9.7")])) == among[1:2]


def test_progress_ends_at_the_total_even_if_figures_share_elections() -> None:
    told: list[tuple[int, int]] = []
    list(play([small("9.5"), small("9.7"), small("9.9")], progress=lambda *both: told.append(both)))
    totals = {total for _, total in told}
    assert totals == {2 * 5 * 6}
    assert told[-1] == (60, 60)
    assert [played for played, _ in told] == sorted(played for played, _ in told)
