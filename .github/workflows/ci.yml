# Checks every change on each supported version of Python, with fixed seeds.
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
    name: Python ${{ matrix.python }}, ${{ matrix.targets }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14", "3.15"]
        targets: [check test package]
        # The other tiers take long, and depend little on the version of Python.
        include:
          - { python: "3.11", targets: test-faults }
          - { python: "3.11", targets: test-peers }
          - { python: "3.11", targets: mutations test-newest }
          - { python: "3.11", targets: test-pythons }
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # tests run earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          python: ${{ matrix.python }}
      - run: .ci/run ${{ matrix.targets }}
        env:
          PYTHONS: 3.14t # The matrix has the other versions.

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
          python-version: "3.12"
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
          pip install --constraint requirements/dev.txt --editable . alembic attrs django dnspython fsspec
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
