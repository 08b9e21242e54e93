"""Random commands: a few minutes of trouble for a cluster of the lab."""

from random import Random

from oarlock.lab.commands import OPTIONS


def storm(seed: int, seconds: float = 30.0) -> list[list[object]]:
    """A cluster and about one command a second, whether or not each makes sense at its time."""
    rng = Random(seed)
    size = rng.choice([3, 3, 4, 5, 5, 7])
    options = " ".join(option for option in OPTIONS if rng.random() < 0.3)
    commands: list[list[object]] = [[0, f"cluster {size} {options}"]]
    newcomer = size
    for _ in range(int(seconds)):
        one, other = rng.sample(range(1, size + 1), 2)
        if rng.random() < 0.1 and newcomer < 9:
            newcomer += 1
            text = f"{rng.choice(['add', 'learn'])} {newcomer}"
        else:
            text = rng.choice(
                [
                    *(f"put {rng.choice('xyz')} {rng.randint(1, 99)}" for _ in range(6)),
                    f"put x 7 {one}",
                    *(f"read x {one}" for _ in range(3)),
                    f"read x {one} local",
                    f"crash {one}",
                    f"power_cut {one}",
                    *(f"restart {each}" for each in (one, other, one, other)),
                    f"cut {one} {other}",
                    f"cut {one}",
                    f"split {one} | {other}",
                    *["heal"] * 4,
                    f"slow {one} {other} 0.4",
                    f"slow_disk {one} 0.6",
                    f"fast_disk {one}",
                    f"drop {rng.randint(1, 3000)}",
                    f"time_out {one}",
                    f"transfer {one}",
                    f"remove {one}",
                    f"snapshot {one}",
                    f"snapshot {other} 0.1",
                ]
            )
        commands.append([round(rng.uniform(0.5, seconds), 3), text])
    return commands
