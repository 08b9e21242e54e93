# Every target sets up what it needs in .venv and is quick when that is already there.
PYTHON ?= python3
PYTHON_VERSION := $(shell cat .python-version)
PYTHON_MINIMUM := $(shell sed -n 's/^requires-python = ">=\(.*\)"/\1/p' pyproject.toml)
VENV := .venv
BIN := $(VENV)/bin
INSTALLED := $(VENV)/.installed
READY := $(VENV)/.ready
# More workers than two cores can run, because tests with real processes spend much of their time waiting.
JOBS ?= 4
PYTEST := $(BIN)/python -m pytest --dist worksteal -q -rsfE
FREE_THREADED := $(VENV)/free-threaded
WINDOWS := $(abspath $(VENV))/windows
# The newest Windows build that can be installed where CI runs. It stands in for 3.15.
WINDOWS_PYTHON := 3.14
ifeq ($(shell uname),Darwin)
# The other tests use /proc, namespaces or several loopback addresses.
TESTS ?= tests/systems tests/raft tests/wire tests/machine tests/linearizability -m "not mutations"
endif

# Cached bytecode halves the time in which a member starts.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help setup compiled demo lint quick test test-faults test-peers test-all test-free-threaded windows wine celery airflow mutations coverage timings types check package images bench sim site site-check proto clean

help: ## Show the targets.
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: $(READY) ## Create .venv with the pinned development environment.

# `$(call require_python,INTERPRETER,ADVICE)` fails on an older Python, where pip would only blame some pinned package.
require_python = $(1) -c 'import sys; sys.version_info >= tuple(map(int, "$(PYTHON_MINIMUM)".split("."))) or \
  sys.exit("Oarlock needs Python $(PYTHON_MINIMUM) or later, but $(1) is Python " + sys.version.split()[0] + ". $(2)")'

# An existing environment keeps its interpreter: creating it again with another one would mix the two.
$(BIN)/pip:
	@$(call require_python,$(PYTHON),Name another one: make PYTHON=python$(PYTHON_VERSION) $(MAKECMDGOALS))
	$(PYTHON) -m venv --clear $(VENV)

# The demo needs only the package, without any extra. requirements/dev.txt has the packages of the extras.
$(INSTALLED): pyproject.toml requirements/dev.txt | $(BIN)/pip
	@$(call require_python,$(BIN)/python,Delete $(VENV) and try again.)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --constraint requirements/dev.txt --editable .
	@touch $@

$(READY): $(INSTALLED)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -r requirements/dev.txt
	@touch $@

demo: $(INSTALLED) ## Run a class in three processes, kill them under load, and verify that nothing was lost.
	@$(BIN)/python scripts/demo.py

lint: $(READY) ## Lint, complexity, spelling and types.
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python scripts/check_complexity.py src/oarlock/machine src/oarlock/library src/oarlock/ready
	$(BIN)/codespell *.md benchmarks deploy docs examples scripts src tests
	$(BIN)/mypy

quick: lint test ## Lint, types and the first tier of the tests: what to run before a commit.

compiled: $(READY)
	@$(BIN)/python -m compileall -q -j 0 src

test: compiled ## Run the first tier of the tests, offline. TESTS=tests/raft runs a part, of all tiers.
	$(PYTEST) -n $(JOBS) $(or $(TESTS),--tier first)

test-faults: compiled ## Run the slow tests, and those that kill, pause and damage real processes.
	$(PYTEST) -n $(JOBS) --tier faults

test-peers: compiled ## Run the tests with etcd, earlier releases, a browser, namespaces and downloads.
	$(PYTEST) -n $(JOBS) --tier peers

# One run collects the tests only once, and lets some tests compute while others wait.
test-all: compiled ## Run the three tiers above together. RELEASE=1 adds the lengthy tests.
	$(PYTEST) -n $(JOBS) --durations 30 --tier first --tier faults --tier peers $(if $(RELEASE)$(NIGHTLY),--tier lengthy)

# The omitted packages are tools that no test imports, or have no wheel for a free-threaded Python.
$(FREE_THREADED)/.ready: pyproject.toml requirements/dev.txt | $(BIN)/pip
	python$(PYTHON_VERSION)t -m venv --clear $(FREE_THREADED)
	grep -vE '^(aetcd|basedpyright|codespell|gevent|google-crc32c|grpcio(-tools)?|mypy-protobuf|pre-commit|ruff|twine|uv)==' \
	  requirements/dev.txt >$(FREE_THREADED)/requirements.txt
	$(FREE_THREADED)/bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
	  -r $(FREE_THREADED)/requirements.txt --editable .
	@touch $@

# Without PYTHON_GIL=0, importing an extension such as lmdb would turn the GIL on.
test-free-threaded: $(FREE_THREADED)/.ready ## Run the library's part of the first tier without the GIL. Needs python3.15t.
	PYTHON_GIL=0 $(FREE_THREADED)/bin/python -m pytest --dist worksteal -q -rsfE -n $(JOBS) \
	  $(or $(TESTS),--tier first $(addprefix --ignore=tests/,cli/etcd client compat integration lab rpc server))

# tests/systems/wine8 makes up for the parts of Windows that Wine 8 lacks.
# Python has a directory of its own, because it would read a pyvenv.cfg in the parent directory.
$(WINDOWS)/.ready: $(READY) tests/systems/wine8/bcryptprimitives.def tests/systems/wine8/sitecustomize.py
	rm -rf $(WINDOWS)
	micromamba create --yes --quiet --prefix $(WINDOWS)/python --platform win-64 --channel conda-forge python=$(WINDOWS_PYTHON)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --target $(WINDOWS)/python/Lib/site-packages \
	  --platform win_amd64 --python-version $(WINDOWS_PYTHON) --only-binary=:all: colorama tzdata \
	  $$(sed -n '/^# Run-time/,/^# Tests/p' requirements/dev.txt | grep -vE '#|uvloop') \
	  $$(grep -E '^(alembic|attrs|django|gevent|hypothesis|pytest(-asyncio|-timeout)?|sqlalchemy)==' requirements/dev.txt)
	$(LD) -m i386pep --shared --entry 0 -o $(WINDOWS)/python/bcryptprimitives.dll tests/systems/wine8/bcryptprimitives.def
	cp tests/systems/wine8/sitecustomize.py $(WINDOWS)/python/Lib/site-packages
	@touch $@

windows: $(WINDOWS)/.ready ## Install the Windows build of Python, for scripts/wine-python. Needs micromamba and binutils.

wine: windows compiled ## Run a short trial on the Windows build of Python. RELEASE=1 runs all portable tests. Needs wine.
	$(PYTEST) -s tests/systems/wine.py $(if $(RELEASE),tests/systems/wine_kills.py)

celery: $(READY) ## Fetch Celery's and kombu's own tests, and run them on Redis and on Oarlock. Needs redis-server.
	$(BIN)/python scripts/celery_suites.py

airflow: $(READY) ## Install Airflow, and run a DAG while the leader and a worker are killed.
	$(BIN)/python scripts/airflow_trial.py

mutations: $(READY) ## Test the tests: the simulator and the random schedules must find each planted bug.
	$(PYTEST) -n 2 --durations 10 --tier mutations $$(grep -rl --include='test_*.py' 'mark.mutations' tests | sort)

coverage: $(READY) ## Measure branch coverage, and write htmlcov/. TESTS=tests/raft runs a part.
	$(PYTEST) -n $(JOBS) --timeout 1800 --cov --cov-report=term --cov-report=html $(TESTS)

timings: $(READY) ## Check the time limits that depend on the machine. It has to be idle.
	TIMED=1 $(PYTEST) $$(grep -rlE --include='test_*.py' 'comes_below|TIMED' tests | sort)
	$(BIN)/python benchmarks/time_limits.py

types: $(READY) ## Check the types of the guides' programs, with mypy and pyright.
	$(BIN)/python -m pytest -q tests/test_typing.py

check: lint types ## Lint, types (of the guides' programs, too), layering.
	$(BIN)/python -m pytest -q tests/test_architecture.py

package: $(READY) ## Build the wheel, and try it with the newest and the lowest dependencies. RELEASE=1 also runs the tests on it.
	$(BIN)/python scripts/check_package.py $(if $(RELEASE),--full)

images: ## Build the images of deploy/, and run their programs. Needs root, buildah, debootstrap and micromamba.
	scripts/check_images.sh

bench: $(READY) ## Compare the library with PostgreSQL, hashicorp/raft and PySyncObj, ready members with Redis, and the server with etcd.
	$(BIN)/python benchmarks/against_postgres.py
	$(BIN)/python benchmarks/library_calls.py --load pydantic --seconds 1
	$(BIN)/python -m pip install --quiet --disable-pip-version-check pysyncobj==0.3.17
	$(BIN)/python benchmarks/library_calls.py --pysyncobj
	$(BIN)/python benchmarks/against_redis.py
	$(BIN)/python benchmarks/against_etcd.py

sim: $(READY) ## Simulate for two minutes: new seeds, every fault; failures are stored in sim-failures.
	$(BIN)/oarlock sim run --seconds 120 --keep-going

$(READY)-site: $(READY) requirements/site.txt
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -r requirements/dev.txt -r requirements/site.txt
	@touch $@

site: $(READY)-site ## Build the manual, the API reference and the lab in site/. Needs npm.
	$(BIN)/python scripts/build_site.py

site-check: site ## Check the site's links, and open every page in Chromium.
	$(BIN)/python scripts/check_site.py

proto: $(READY) ## Regenerate the protobuf modules from the .proto files.
	$(BIN)/python scripts/generate_protobuf.py

clean: ## Remove the virtual environment and caches.
	rm -rf $(VENV) .pytest_cache .mypy_cache .ruff_cache .hypothesis .coverage htmlcov build dist site src/*.egg-info
