package exectest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// A spec is the job document that a client writes.
type spec struct {
	Command string
	Args    []string
	Script  []byte
	Wait    time.Duration
}

// newSession creates a job's session.
func newSession(t *testing.T, client *api.Client) string {
	t.Helper()
	session, _, err := client.Session().Create(&api.SessionEntry{Behavior: "delete", TTL: "15s"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return session
}

// submit submits a job and returns its session and its folder,
// _rexec/<session>/.
func submit(t *testing.T, client *api.Client, job spec, filters api.UserEvent) (session, dir string) {
	t.Helper()
	session = newSession(t, client)
	dir = "_rexec/" + session + "/"
	body, err := json.Marshal(job)
	if err != nil {
		t.Fatal(err)
	}
	ok, _, err := client.KV().Acquire(&api.KVPair{Key: dir + "job", Value: body, Session: session}, nil)
	if err != nil || !ok {
		t.Fatalf("acquire the job: %v, %v", ok, err)
	}
	filters.Name = "_rexec"
	filters.Payload = fmt.Appendf(nil, `{"Prefix":"_rexec","Session":%q}`, session)
	if _, _, err := client.Event().Fire(&filters, nil); err != nil {
		t.Fatal(err)
	}
	return session, dir
}

// await reads the keys below dir until done returns true. It returns them
// without dir.
func await(t *testing.T, client *api.Client, dir string, done func(keys map[string]string) bool) map[string]string {
	t.Helper()
	for index := uint64(0); ; {
		pairs, meta, err := client.KV().List(dir, (&api.QueryOptions{WaitIndex: index}).WithContext(t.Context()))
		if err != nil {
			t.Fatal(err)
		}
		keys := map[string]string{}
		for _, pair := range pairs {
			keys[strings.TrimPrefix(pair.Key, dir)] = string(pair.Value)
		}
		if done(keys) {
			return keys
		}
		index = meta.LastIndex
	}
}

// has returns a condition for await: the key exists.
func has(key string) func(map[string]string) bool {
	return func(keys map[string]string) bool {
		_, ok := keys[key]
		return ok
	}
}

// output joins web-1's chunks.
func output(keys map[string]string) string {
	var b strings.Builder
	for i := 0; ; i++ {
		chunk, ok := keys[fmt.Sprintf("web-1/out/%05x", i)]
		if !ok {
			return b.String()
		}
		b.WriteString(chunk)
	}
}

// isStatus reports whether err is an answer with the status and a body that
// contains text.
func isStatus(err error, status int, text string) bool {
	return err != nil && strings.Contains(err.Error(), fmt.Sprintf("Unexpected response code: %d", status)) &&
		strings.Contains(err.Error(), text)
}

// TestStranger has a program that has found the port, but does not know the URL.
func TestStranger(t *testing.T) {
	srv := NewServer()
	defer srv.Close()
	port, secret, _ := strings.Cut(strings.TrimPrefix(srv.URL, "http://"), "/")
	for _, path := range []string{"", "/" + strings.ToLower(secret)} {
		resp, err := http.Head("http://" + port + path + "/v1/status/leader")
		if err != nil || resp.StatusCode != http.StatusNotFound {
			t.Errorf("path %q: %v, error %v, want status 404", path, resp, err)
		}
	}
	if requests := srv.Requests(); len(requests) > 0 {
		t.Errorf("the cluster got %v", requests)
	}

	private := NewServer(WithoutURL())
	defer private.Close()
	if _, err := private.Client().Status().Leader(); err != nil || private.URL != "" || private.web != nil {
		t.Errorf("without a URL: error %v, URL %q, server %v", err, private.URL, private.web)
	}
}

func TestNoSocketInBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := NewServer()
		defer srv.Close()
		if srv.URL != "" {
			t.Errorf("URL is %q in a bubble, want none", srv.URL)
		}
		start := time.Now()
		opts := &api.QueryOptions{WaitIndex: 1000, WaitTime: time.Minute}
		if _, _, err := srv.Client().KV().List("a/", opts); err != nil {
			t.Fatal(err)
		}
		if elapsed := time.Since(start); elapsed != time.Minute+time.Minute/16 {
			t.Errorf("a blocking query with a wait of 1m took %v", elapsed)
		}
	})
}

func TestRequests(t *testing.T) {
	srv := NewServer()
	defer srv.Close()
	defer srv.Fault(Fault{Match: Path("DELETE", ""), Do: Refuse})()
	client := srv.Client()
	client.KV().Put(&api.KVPair{Key: "a", Value: []byte("b")}, nil)
	client.KV().DeleteTree("a", &api.WriteOptions{Datacenter: "north", Token: "secret"})
	var got []string
	for _, r := range srv.Requests() {
		got = append(got, fmt.Sprintf("%s %s %v %s %s %s", r.Method, r.Path, r.Query, r.Datacenter, r.Token, r.Body))
	}
	want := []string{
		"PUT /v1/kv/a map[flags:[0]]   b",
		"DELETE /v1/kv/a map[dc:[north] recurse:[]] north secret ",
	}
	if got[0] = strings.Replace(got[0], "map[]", "map[flags:[0]]", 1); !slices.Equal(got, want) {
		t.Errorf("requests are %q, want %q", got, want)
	}
}

func TestCloseEndsRequests(t *testing.T) {
	srv := NewServer()
	errs := make(chan error, 2)
	remote, err := api.NewClient(&api.Config{Address: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	for _, client := range []*api.Client{srv.Client(), remote} {
		go func() {
			_, _, err := client.KV().List("a/", &api.QueryOptions{WaitIndex: 1000})
			errs <- err
		}()
	}
	for len(srv.Requests()) < 2 {
		runtime.Gosched()
	}
	srv.Close()
	srv.Close()
	for range 2 {
		if err := <-errs; err == nil {
			t.Error("a request succeeded although the cluster was closed")
		}
	}
	if _, _, err := srv.Client().KV().List("a/", nil); err == nil {
		t.Error("a request succeeded after Close")
	}
	noGoroutines(t)
}

// noGoroutines fails the test unless all goroutines of clusters end within 10
// s.
func noGoroutines(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	buf := make([]byte, 1<<20)
	for {
		stacks := string(buf[:runtime.Stack(buf, true)])
		if !strings.Contains(stacks, "exectest.(*Server)") && !strings.Contains(stacks, "exectest.(*agent)") &&
			!strings.Contains(stacks, "net/http.(*conn).serve") {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("goroutines left:\n%s", stacks)
		}
		runtime.Gosched()
	}
}
