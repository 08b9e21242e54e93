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
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: pip install --constraint requirements/dev.txt . pytest
      - run: python -m pytest tests/systems/programs/alone.py

  wine:
    name: Windows clients, Linux members
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends wine wine64
      - run: make wine
