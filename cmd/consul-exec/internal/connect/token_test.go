package connect

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestRequestHasTheLastTokenOfTheFile(t *testing.T) {
	// The server answers with the request's token in place of the leader's address.
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%q", r.Header.Get("X-Consul-Token"))
	}))
	defer server.Close()

	path := fixture.TempFile(t, "")
	settings := api.DefaultConfig()
	settings.Address = server.URL
	settings.Token = "given"
	settings.TokenFile = path
	client, err := NewClient(settings)
	if err != nil {
		t.Fatal(err)
	}

	write := func(content string) func() error {
		return func() error { return os.WriteFile(path, []byte(content), 0o600) }
	}

	// Each step builds on the one before.
	steps := []struct {
		name   string
		change func() error
		want   string
	}{
		{name: "still empty", change: write(""), want: "given"},
		{name: "written", change: write("one\n"), want: "one"},
		{name: "rotated", change: write("two\n"), want: "two"},
		{name: "empty", change: write("\n"), want: "two"},
		{name: "missing", change: func() error { return os.Remove(path) }, want: "two"},
		{name: "back", change: write("three"), want: "three"},
	}
	for _, step := range steps {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		got, err := client.Status().Leader()
		if err != nil || got != step.want {
			t.Errorf("the file is %s: got the token %q and error %v, want %q", step.name, got, err, step.want)
		}
	}
}
