# Runs .ci/run on each pull request, and builds for macOS and Windows.
name: CI

on:
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1-bookworm
      # The tests create namespaces, mounts and cgroups, and their orphaned processes must be reaped.
      options: --privileged --cgroupns=host --init
      volumes:
        # Loop devices appear only in the host's /dev.
        - /dev:/dev
        # Nested containers cannot keep their layers on this container's overlay file system.
        - /tmp
        - /usr/local/lib/android:/runner-android-sdk
    steps:
      - name: Free disk space for the build
        run: find /runner-android-sdk -mindepth 1 -delete
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The compatibility checks build earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo build --locked --package quorate
      - name: Write a key and read it
        run: |
          target/debug/quorate server --data-dir "$RUNNER_TEMP/data" &
          target/debug/quorate --command-timeout 60s put greeting hello
          test "$(target/debug/quorate get greeting --print-value-only)" = hello

  windows:
    runs-on: windows-2025
    timeout-minutes: 60
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo build --locked --package quorate-client
