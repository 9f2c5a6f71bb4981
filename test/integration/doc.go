// Package integration holds the tests that need a real Consul. They use the library as
// its users do.
//
// The tests start the Consul agents that they need, of the version that
// CONSUL_VERSION names, and skip that under -short. The conformance suite runs
// on exectest as well. Tests that take long need the build tag long.
package integration
