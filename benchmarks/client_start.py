"""Compare the CPU time of a process's imports and first write with that of importing redis-py.

The times include the start of Python, and the bytecode is cached.

    .venv/bin/python benchmarks/client_start.py [--rounds 9] [--python /other/venv/bin/python]
"""

import argparse
import os
import socket
import subprocess
import sys
import tempfile
from statistics import median

from harness.report import machine, print_table, ratio_of_rounds, rounded

CELERY = (
    "import celery; app = celery.Celery(broker='oarlock://', broker_transport='oarlock.celery:Transport')"
)
PROGRAMS = {
    "import redis-py": "import redis",
    "import Oarlock, and write": "from oarlock.sync import connect; connect().queue('jobs').put('a')",
    "Celery alone, with a broker in memory": "import celery; celery.Celery(broker='memory://').send_task('a')",
    "Celery, and the first task": f"{CELERY}; app.send_task('a')",
}


def cpu_seconds(python: str, program: str, environment: dict[str, str]) -> float:
    command = [python, "-c", f"{program}; import time; print(time.process_time())"]
    return float(subprocess.check_output(command, env=environment, timeout=60))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--python", default=sys.executable, help="runs the member and the programs")
    options = parser.parse_args()
    replica = [options.python, "-m", "oarlock", "replica"]
    times: dict[str, list[float]] = {name: [] for name in PROGRAMS}
    with tempfile.TemporaryDirectory() as directory:
        environment = os.environ | {"OARLOCK_CLUSTER": f"{directory}/client.toml"}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        init = [*replica, "init", directory, f"a=127.0.0.1:{free_port()}"]
        subprocess.run(init, stdout=subprocess.DEVNULL, check=True)
        serve = [*replica, "serve", "--log-level", "error", "--config", f"{directory}/a.toml"]
        with subprocess.Popen(serve, stdout=subprocess.DEVNULL, env=environment) as member:
            try:
                wait = "from oarlock.sync import connect; connect(request_timeout=50).wait_for_leader()"
                for program in (wait, *PROGRAMS.values()):  # These runs write the bytecode.
                    cpu_seconds(options.python, program, environment)
                for _ in range(options.rounds):
                    for name, program in PROGRAMS.items():
                        times[name].append(cpu_seconds(options.python, program, environment))
            finally:
                member.terminate()
    print(machine())
    of_redis = times["import redis-py"]
    print_table(
        ["process", "CPU time", "over redis-py"],
        [
            [name, rounded(median(each) * 1000, "ms"), ratio_of_rounds(each, of_redis)]
            for name, each in times.items()
        ],
    )


if __name__ == "__main__":
    main()
