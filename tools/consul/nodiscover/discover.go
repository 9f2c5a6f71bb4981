// Package discover replaces github.com/hashicorp/go-discover in the Consul that a first "go test" builds.
//
// Consul uses that module only for cloud auto-join, as in -retry-join="provider=aws …". Its clients for
// fifteen clouds are more than a third of the code that has to be downloaded and compiled, and the agents of
// the tests join by address. So this package has the names that Consul uses, and no provider.
package discover

import (
	"errors"
	"log"
)

// A Provider stands for the client of a cloud.
type Provider any

// Providers has the default providers, of which there are none.
var Providers map[string]Provider

// A Discover finds the addresses of agents.
type Discover struct{}

// An Option is an argument of [New].
type Option struct{}

// WithUserAgent returns an option without an effect.
func WithUserAgent(string) Option { return Option{} }

// WithProviders returns an option without an effect.
func WithProviders(map[string]Provider) Option { return Option{} }

// New returns a Discover that knows no provider.
func New(...Option) (*Discover, error) { return &Discover{}, nil }

// Names returns no names.
func (*Discover) Names() []string { return nil }

// Addrs always fails.
func (*Discover) Addrs(string, *log.Logger) ([]string, error) {
	return nil, errors.New("this Consul was built for the tests of consulexec, without cloud auto-join")
}
