package docs

import (
	"encoding/pem"
	"net/http/httptest"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// clientLike has the production guide's code for users of consul/api/v2. This module does not depend
// on that version, so the Config of version 1, which has the same fields, stands in for it.
func clientLike(v2Config *api.Config) (*api.Client, error) {
	client, err := api.NewClient(&api.Config{
		Address:    v2Config.Address,
		Scheme:     v2Config.Scheme,
		PathPrefix: v2Config.PathPrefix,
		Datacenter: v2Config.Datacenter,
		Token:      v2Config.Token,
		HttpAuth:   (*api.HttpBasicAuth)(v2Config.HttpAuth),
		HttpClient: v2Config.HttpClient, // it has the TLS settings
	})
	return client, err
}

func TestProductionSecondClientHasTheTokenAndTLSOfTheFirst(t *testing.T) {
	srv := exectest.NewServer(testutil.Node("web-01", testutil.Up))
	defer srv.Close()
	agent := httptest.NewTLSServer(srv)
	defer agent.Close()

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: agent.Certificate().Raw})
	config := &api.Config{Address: agent.URL, Token: "secret", TLSConfig: api.TLSConfig{CAPem: ca}}
	if _, err := api.NewClient(config); err != nil {
		t.Fatal(err)
	}
	client, err := clientLike(config)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := consulexec.Run(t.Context(), "uptime", consulexec.WithClient(client)); err != nil {
		t.Fatalf("the run failed: %v", err)
	}
	for _, request := range srv.Requests() {
		if request.Token != "secret" {
			t.Errorf("%s has the token %q, want that of the first client", request.Path, request.Token)
		}
	}
}
