name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1" # Mondays: new releases of Go, and new vulnerabilities

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          # go.mod names the oldest release that builds the library, not the one to test.
          go-version: stable
          cache-dependency-path: "**/go.sum"
      - run: bash .ci/run
        env:
          # .ci/run and the builds of Consul choose other releases themselves.
          GOTOOLCHAIN: auto

  # A job of its own, as it needs a network, and may fail without a change here.
  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache-dependency-path: "**/go.sum"
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 -C cmd/consul-exec ./...
