# Runs a script of .ci/ on Debian, as root: its stages install packages and make network namespaces.
name: Stages

on:
  workflow_call:
    inputs:
      command:
        description: The script and its stages, such as `.ci/full swarm`
        required: true
        type: string

permissions:
  contents: read

jobs:
  linux:
    name: ${{ inputs.command }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # earlier releases are taken from the history
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version-file: .node-version
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
