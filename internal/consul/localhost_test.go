package consul

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"testing"

	"github.com/hashicorp/consul/api"
)

// checkAddress checks at which address a client with this config looks for the agent.
func checkAddress(t *testing.T, config *api.Config, want string) {
	t.Helper()

	given := config.Address
	mustNewAPIClient(t, config)
	if config.Address != want {
		t.Errorf("the address %q has become %q, want %q", given, config.Address, want)
	}
}

func TestLocalhostStandsForItsIPv4Address(t *testing.T) {
	tests := []struct {
		address string
		want    string
	}{
		{address: "", want: "127.0.0.1:8500"},
		{address: "localhost:8500", want: "127.0.0.1:8500"},
		{address: "LocalHost.:18500", want: "127.0.0.1:18500"},
		{address: "localhost.localdomain:8500", want: "127.0.0.1:8500"},
		{address: "http://localhost:8500/localhost", want: "http://127.0.0.1:8500/localhost"},
		{address: "localhost", want: "127.0.0.1"},
		{address: "http://localhost/consul", want: "http://127.0.0.1/consul"},
	}
	for _, test := range tests {
		checkAddress(t, &api.Config{Address: test.address}, test.want)
	}

	others := []string{"[::1]:8500", "localhost.example:8500", "my-localhost:8500", "unix://localhost"}
	for _, address := range others {
		checkAddress(t, &api.Config{Address: address}, address)
	}
}

func TestLocalhostStaysOnlyIfTheCertificateIsVerified(t *testing.T) {
	const (
		byName    = "https://localhost:8501"
		byAddress = "https://127.0.0.1:8501"
	)
	insecure := api.TLSConfig{InsecureSkipVerify: true}
	insecureTransport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	secureTransport := &http.Transport{TLSClientConfig: new(tls.Config)}
	wrappedTransport := struct{ http.RoundTripper }{secureTransport}

	tests := []struct {
		name   string
		config api.Config
		verify string // CONSUL_HTTP_SSL_VERIFY
		want   string
	}{
		{name: "verified", want: byName},
		{name: "insecure variable", verify: "false", want: byAddress},
		{name: "insecure TLSConfig", config: api.Config{TLSConfig: insecure}, want: byAddress},
		{name: "insecure Transport", config: api.Config{Transport: insecureTransport}, want: byAddress},
		{
			name:   "insecure HttpClient",
			config: api.Config{HttpClient: &http.Client{Transport: insecureTransport}},
			want:   byAddress,
		},
		{name: "default HttpClient", config: api.Config{HttpClient: new(http.Client)}, want: byName},
		{
			name:   "wrapped transport",
			config: api.Config{HttpClient: &http.Client{Transport: wrappedTransport}},
			want:   byName,
		},
		{
			name:   "a Transport overrides TLSConfig",
			config: api.Config{Transport: secureTransport, TLSConfig: insecure},
			want:   byName,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Setenv(api.HTTPSSLVerifyEnvName, test.verify)
			test.config.Address = byName

			checkAddress(t, &test.config, test.want)
		})
	}

	t.Run("insecure default transport", func(t *testing.T) {
		original := http.DefaultTransport
		defer func() { http.DefaultTransport = original }()
		http.DefaultTransport = insecureTransport

		checkAddress(t, &api.Config{Address: byName, HttpClient: new(http.Client)}, byAddress)
	})

	t.Run("HTTPS by the variable", func(t *testing.T) {
		t.Setenv(api.HTTPSSLEnvName, "true")

		checkAddress(t, &api.Config{}, "localhost:8500")
		checkAddress(t, &api.Config{Scheme: "http"}, "127.0.0.1:8500")
	})
}

func TestCallersDialerGetsTheIPv4AddressOfLocalhost(t *testing.T) {
	dial := func(_, address string) (net.Conn, error) {
		return nil, errors.New("dialed " + address)
	}
	dialContext := func(_ context.Context, network, address string) (net.Conn, error) {
		return dial(network, address)
	}

	for _, transport := range []*http.Transport{{DialContext: dialContext}, {Dial: dial}} {
		config := &api.Config{Address: "https://localhost:8501", Transport: transport}

		_, err := mustNewAPIClient(t, config).Status().Leader()

		checkErrorHas(t, err, "dialed 127.0.0.1:8501")
	}
}
