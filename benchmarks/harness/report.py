"""Formats results as Markdown, and describes the machine that produced them."""

import math
import os
import platform
import sys
import sysconfig
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from statistics import median

from oarlock.errors import OarlockError

MISSING = "n/a"


def run_benchmark(main: Callable[[], int | None]) -> None:
    """Exit with a benchmark's status, and report an expected error without a traceback."""
    try:
        sys.exit(main())
    except (OarlockError, OSError) as error:
        sys.exit(f"benchmark: {str(error) or type(error).__name__}")
    except KeyboardInterrupt:
        sys.exit(130)


def rounded(value: float | None, unit: str = "") -> str:
    """Format `value` with two significant digits. More would only show noise."""
    if value is None:
        return MISSING
    mantissa, _, exponent = f"{value:.1e}".partition("e")
    return f"{float(f'{mantissa}e{exponent}'):,.{max(0, 1 - int(exponent))}f} {unit}".rstrip()


def ratio(ours: float | None, theirs: float | None) -> str:
    return f"{ours / theirs:.2f}" if ours is not None and theirs else MISSING


def ratio_of_rounds(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the ratio of the medians, followed by the range of the ratios in single rounds."""
    ratios = [one / other for one, other in zip(ours, theirs, strict=False) if other]
    if not ratios:
        return MISSING
    text = ratio(median(ours), median(theirs))
    return text if len(ratios) == 1 else f"{text} ({min(ratios):.2f} to {max(ratios):.2f})"


def ratio_of_pairs(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the median of the pairs' ratios, followed by its 90 % confidence interval.

    The interval is that of the sign test, which assumes no distribution. With fewer than five pairs, it is
    their whole range, and its confidence is lower.
    """
    ratios = sorted(one / other for one, other in zip(ours, theirs, strict=False) if other)
    if not ratios:
        return MISSING
    count, outside = len(ratios), 0
    while 20 * sum(math.comb(count, below) for below in range(outside + 2)) <= 2**count:
        outside += 1
    text = f"{median(ratios):.2f}"
    return text if count == 1 else f"{text} ({ratios[outside]:.2f} to {ratios[-1 - outside]:.2f})"


def print_table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print a Markdown table whose columns also line up in a terminal. Print nothing if it has no rows."""
    lines = [titles, *rows]
    if len(lines) == 1:
        return
    widths = [max(3, *map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * widths[0], *(":".rjust(width, "-") for width in widths[1:])])
    print()
    for first, *others in lines:
        print("|", " | ".join([first.ljust(widths[0]), *map(str.rjust, others, widths[1:])]), "|")


def machine() -> str:
    if sys.platform != "linux":
        sys.exit("the benchmarks need Linux, because they read CPU times from /proc")
    return f"{len(os.sched_getaffinity(0))} cores ({platform.machine()}), Python {platform.python_version()}"


def warn_if_unoptimized() -> None:
    """Warn if the interpreter was built without profile-guided optimization."""
    options = " ".join(str(sysconfig.get_config_var(name)) for name in ("CONFIG_ARGS", "PY_CORE_CFLAGS"))
    # Debian optimizes its interpreter, but ships the configuration of the separately built libpython.
    debian = sys.base_prefix == "/usr" and Path("/etc/debian_version").exists()
    optimized = debian or "--enable-optimizations" in options or "-fprofile-use" in options
    if not optimized or sysconfig.get_config_var("Py_DEBUG"):
        print(
            f"warning: the Python in {sys.base_prefix} is not an optimized build (--enable-optimizations), "
            "which slows Oarlock down.\n"
            "To use another one: make clean setup PYTHON=/path/to/python3.15",
            file=sys.stderr,
        )
