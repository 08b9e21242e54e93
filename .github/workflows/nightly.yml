# New seeds and long runs. To repeat a failure, run the job's command with the SEED from its log.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: tests with new seeds
            command: NIGHTLY=1 PYTEST_TIMEOUT=3600 make -k test-all mutations
          - name: simulation
            command: oarlock sim run --seconds 7200 --keep-going
          - name: simulation of the recipes, with restores and rolling restarts
            command: oarlock sim run --workload recipes --seconds 3600 --keep-going
          - name: simulation of named structures
            command: oarlock sim run --workload named --seconds 3600 --keep-going
          - name: plans for planted bugs
            # The artifact has the new plans. tests/sim/test_planted.py lists the bugs that have none yet.
            command: python -m tests.sim.mutations --measure --jobs 4 --seeds 150
          - name: soak test
            command: python -m tests.integration.soak --seconds 1800 --seed "$SEED" --logs soak-logs
          - name: model check
            command: python -m tests.model
          - name: upgrades, restores and web servers
            command: >-
              ROUNDS=10 WORKERS=2 pytest tests/integration/test_upgrade.py tests/integration/test_round_trip.py
              tests/examples/test_orders.py
          - name: time limits
            command: make timings
          - name: coverage
            command: make coverage
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run setup
      - name: Run
        run: |
          export SEED=$((GITHUB_RUN_ID % 1000000000))
          export PATH="$PWD/.venv/bin:$PATH"
          echo "SEED=$SEED"
          ${{ matrix.command }}
      - uses: actions/upload-artifact@v5
        if: always()
        with:
          name: ${{ matrix.name }}
          if-no-files-found: ignore
          path: |
            htmlcov/
            planted.jsonl
            sim-failures/
            soak-logs/
            tests/sim/planted/
