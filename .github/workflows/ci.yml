# This workflow passes actionlint, but has not yet run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      full:
        description: Run .ci/full instead of .ci/run on Linux
        type: boolean

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.full && 360 || 120 }}
    container:
      # .ci/helpers/tools needs root and Debian's packages. Debian 12 has Redis 7.0, the reference of the differential tests.
      image: rust:1.100-bookworm
      # The tests leave killed processes to be reaped, and mount small disks.
      options: --init --privileged
    env:
      PAXOS_CI_ADVISORIES: "1"
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the last release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          # Debian's version is too old for ioredis.
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: rustup toolchain install
      - run: bash .ci/${{ inputs.full && 'full' || 'run' }}

  # .ci/run needs apt, flock and GNU's tools, so macOS runs only the tests.
  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The system's bash is 3.2. Homebrew's Redis is newer than the tests' reference, so it is not installed.
      - run: brew install bash cargo-nextest
      - run: rustup toolchain install
      # With CI=true, a test fails if it lacks a tool, and some tools, such as strace, exist only on Linux.
      - run: env -u CI bash .ci/test
