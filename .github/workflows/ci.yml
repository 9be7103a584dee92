name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    uses: ./.github/workflows/stages.yml
    with:
      command: .ci/run

  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make test properties PYTHON=python

  windows:
    runs-on: windows-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - run: git config --global core.symlinks false # as on a developer's machine
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Start the runner's PostgreSQL
        shell: bash
        run: |
          "$PGBIN/initdb" --pgdata "$RUNNER_TEMP/postgresql" --username ringcast --auth trust --encoding UTF8 --no-locale
          "$PGBIN/pg_ctl" start --pgdata "$RUNNER_TEMP/postgresql" --log "$RUNNER_TEMP/postgresql.log"
      - run: python -m tests.platforms.windows.steps
        env:
          TESTS_POSTGRESQL: postgresql://ringcast@127.0.0.1:5432/postgres
