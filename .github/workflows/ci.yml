# Checks every change, with fixed seeds.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Linux, ${{ matrix.targets }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        targets: [check test package, test-faults, test-peers, mutations]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # tests run earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run ${{ matrix.targets }}

  free-threaded:
    name: Free-threaded Python
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: 3.15t
      - run: make test-free-threaded

  macos:
    name: macOS
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make demo test

  windows:
    name: Windows
    runs-on: windows-2025
    timeout-minutes: 60
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: >-
          pip install --constraint requirements/dev.txt --editable ".[etcd]" alembic attrs django dnspython fsspec
          gevent hypothesis pytest pytest-asyncio pytest-timeout sqlalchemy tzdata
      - run: python -m pytest -q -rsfE "@tests/systems/windows_release.txt"
        env:
          RELEASE: "1"

  wine:
    name: Wine, also together with members on Linux
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run release wine
