# Runs the checks that take too long for every change.
name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    name: all releases, servers and platforms # and the newer Go, which .ci/run -full downloads
    runs-on: ubuntu-latest
    container:
      image: buildpack-deps:bookworm # .ci/run installs programs by the names that Debian gives them
      options: --init # reaps the children of processes that tests kill
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the checks of compatibility need the commits in .ci/released
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: oldstable
          cache-dependency-path: '**/go.sum'
      - run: .ci/run -full

  soak:
    name: fresh seeds, sweeps and fuzzing
    runs-on: ubuntu-latest
    container:
      image: buildpack-deps:bookworm
      options: --init # reaps the children of processes that tests kill
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the checks of compatibility need the commits in .ci/released
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: oldstable
          cache-dependency-path: '**/go.sum'
      - run: make soak MINUTES=120
