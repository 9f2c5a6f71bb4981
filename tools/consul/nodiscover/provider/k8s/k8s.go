// Package k8s replaces the provider for Kubernetes, which Consul adds to the default ones.
package k8s

// A Provider is never called.
type Provider struct{}
