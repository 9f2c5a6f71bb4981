// Package integration holds the tests that need real Consul agents. They use the library
// as its users do.
//
// Each test starts the agents that it needs, of the version that CONSUL_VERSION names,
// and is skipped under -short. Starting a cluster takes seconds, so most tests share one
// between their subtests. Slow tests need the build tag "long". The conformance suite
// runs on exectest as well.
//
// To add a test, start from membership_test.go, which is short. The shared helpers are in
// these files:
//
//   - main_test.go decides which tests run, and how many at once.
//   - cluster_test.go starts clusters, makes runs on them, and controls their agents.
//   - commands_test.go has commands for the nodes to run.
//   - checks_test.go checks results.
//   - wait_test.go waits for conditions and events.
//
// Most runs go through a testutil.Recorder, which checks what every run promises. Its
// error is nil if the run has finished, even if nodes have failed. Their failures are in
// Result.Err.
package integration
