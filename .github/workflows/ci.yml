name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # from release.yml
  schedule:
    - cron: "17 4 * * 1" # Mondays: new releases of Go, and new vulnerabilities

permissions:
  contents: read

jobs:
  # One job for each part of .ci/run.
  ci:
    strategy:
      fail-fast: false
      matrix:
        part: [lint, readme, race, runner, program, scenarios, long, hosts, clusters]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        id: go
        with:
          # go.mod names the oldest release that builds the library, not the one to test.
          go-version: stable
          cache: false # it has one key for all parts, which compile different things
      - uses: actions/cache@v5
        with:
          path: ~/.cache/go-build
          key: go-${{ matrix.part }}-${{ steps.go.outputs.go-version }}-${{ hashFiles('**/go.sum', '.ci/run') }}
      - uses: actions/cache@v5
        if: matrix.part != 'lint' && matrix.part != 'scenarios' # they build no Consul
        with:
          path: ~/.cache/consulexec
          key: consul-${{ runner.os }}-${{ runner.arch }}-${{ hashFiles('tools/consul/**', 'internal/testsupport/devcluster/binary.go') }}
      # Only root can imitate most kinds of host, and test the runner against other users. HOME stays,
      # because the caches are there. .ci/run and the builds of Consul choose other releases of Go.
      - name: Run .ci/run as root
        run: |
          sudo git config --system --add safe.directory "$PWD"
          sudo env "PATH=$PATH" "HOME=$HOME" GOTOOLCHAIN=auto bash .ci/run ${{ matrix.part }}
      - name: Take back what root has cached
        run: sudo chown -R "$(id -u):$(id -g)" ~/.cache

  # As an ordinary user, and without Consul.
  oldest-go:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      GOTOOLCHAIN: local
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache-dependency-path: "**/go.sum"
      - run: go build ./...
      - run: go test -short ./...
      - run: go -C cmd/consul-exec build ./...
      - run: go -C cmd/consul-exec test -short ./...

  # A job of its own, as it needs a network, and may fail without a change here.
  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 -C cmd/consul-exec ./...
